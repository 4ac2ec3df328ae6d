"""Calls a server through etcd3gw and prints what it answers, without ids and times."""

import json
import sys
from urllib.parse import urlparse

import etcd3gw
from etcd3gw.utils import _encode

client = etcd3gw.client(host="127.0.0.1", port=urlparse(sys.argv[1]).port, timeout=20)


def show(name, call):
    try:
        print(f"{name}: {call()}")
    except Exception as error:
        # etcd's spaces vary from build to build.
        print(f"{name}: {type(error).__name__}: {json.loads(error.detail_text)}")


def metadata_of(pairs):
    return [(value, data["key"], int(data["mod_revision"]), data["version"]) for value, data in pairs]


show("put", lambda: client.put("a", "1"))
show("get", lambda: client.get("a"))
show("get with metadata", lambda: metadata_of(client.get("a", metadata=True)))
show("get what is missing", lambda: client.get("missing"))
for number in range(3):
    client.put(f"list/{number}", "x" * number)
show("get a prefix, newest first", lambda: metadata_of(client.get_prefix("list/", sort_order="descend", sort_target="create")))
show("replace", lambda: (client.replace("a", "1", "2"), client.replace("a", "1", "3"), client.get("a")))
show("create", lambda: (client.create("new", "1"), client.create("new", "2"), client.get("new")))
show("delete", lambda: (client.delete("new"), client.delete("new")))
show("delete a prefix", lambda: client.delete_prefix("list/"))
show("an empty key", lambda: client.put("", "1"))

lease = client.lease(ttl=60)
client.put("leased", "1", lease=lease)
show("keys of a lease", lease.keys)
show("time to live", lambda: 0 < lease.ttl() <= 60)
show("refresh", lambda: lease.refresh())
show("revoke", lambda: (lease.revoke(), client.get("leased")))
show("revoke again", lease.revoke)
show("refresh what is revoked", lease.refresh)

with client.lock("worker", ttl=60) as lock:
    other = client.lock("worker", ttl=60)
    show("lock", lambda: (lock.is_acquired(), other.acquire()))
show("lock after its release", lambda: (other.acquire(), other.release()))

events, cancel = client.watch_prefix("watched/", start_revision=1)
client.put("watched/a", "1")
client.delete("watched/a")
show("events", lambda: [(event.get("type", "PUT"), event["kv"]["key"], event["kv"].get("value")) for _, event in zip(range(2), events)])
cancel()

request = {
    "compare": [{"key": _encode("a"), "result": "EQUAL", "target": "VALUE", "value": _encode("2")}],
    "success": [{"request_range": {"key": _encode("a")}}, {"request_delete_range": {"key": _encode("a")}}],
    "failure": [],
}
show("a transaction", lambda: [sorted(part) for part in client.transaction(request)["responses"]])
show("members", lambda: [member["name"] for member in client.members()])
show("status", lambda: client.status()["version"])
