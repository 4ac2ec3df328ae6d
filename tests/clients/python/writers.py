"""Prints what a Python client sees of an empty server while several threads write, without what depends on timing.

usage: writers.py etcd3gw|etcd3-py PORT
"""

import hashlib
import itertools
import os
import queue
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor

import etcd3
import etcd3gw

WRITERS, JOBS = 4, 100
TIMEOUT_SECONDS = 60
PORT = int(sys.argv[2])


class Etcd3gw:
    def __init__(self):
        self.client = etcd3gw.client(host="127.0.0.1", port=PORT, timeout=TIMEOUT_SECONDS)

    def put(self, key, value, lease=None):
        self.client.put(key, value, lease=lease)

    def grant(self):
        return self.client.lease(600)

    def revoke(self, lease):
        lease.revoke()

    def watch(self, prefix, **options):
        events, _ = self.client.watch_prefix(prefix, **options)
        return ((int(event["kv"]["mod_revision"]), event["kv"]["key"], event["kv"].get("value")) for event in events)

    def show_own_features(self):
        lease = self.grant()
        print("renewals:", {lease.refresh() for _ in range(20)})


class Etcd3Py:
    def __init__(self):
        # The client gives up asking for the version after 0.3 s, and then uses these.
        versions = {"server_version": "3.7.0", "cluster_version": "3.7.0"}
        self.client = etcd3.Client("127.0.0.1", PORT, timeout=TIMEOUT_SECONDS, **versions)

    def put(self, key, value, lease=0):
        self.client.put(key, value, lease=lease)

    def grant(self):
        return self.client.lease_grant(600).ID

    def revoke(self, lease):
        self.client.lease_revoke(lease)

    def watch(self, prefix, **options):
        responses = iter(self.client.watch_create(prefix, prefix=True, **options))
        assert next(responses).created
        events = (event for response in responses for event in response.events)
        return ((event.kv.mod_revision, event.kv.key, event.kv.value) for event in events)

    def show_own_features(self):
        # This is how the client's Watcher resumes after a lost connection.
        with self.client.watch_create("jobs/0/", prefix=True, start_revision=1) as responses:
            first = next(response for response in responses if response.events)
        print("events of the first response:", len(first.events), "resuming after:", first.header.revision)

        *blobs, digest = [response.blob for response in self.client.snapshot()]
        print("the snapshot has its digest:", hashlib.sha256(b"".join(blobs)).digest() == digest)


def take(events, count):
    """Fails if the events stop, which a client may do without an error."""
    result = queue.Queue()
    threading.Thread(target=lambda: result.put(list(itertools.islice(events, count))), daemon=True).start()
    return result.get(timeout=TIMEOUT_SECONDS)


def show(name, events):
    revisions = [revision for revision, _, _ in events]
    contents = hashlib.sha256(repr(sorted((key, value or b"") for _, key, value in events)).encode()).hexdigest()
    print(f"{name}: {len(events)} events, in order: {revisions == sorted(revisions)}, {contents}", flush=True)


def write_jobs(writer):
    client = Client()
    for job in range(JOBS):
        client.put(f"jobs/{writer}/{job}", f"job {job}")
        client.put("heartbeat", "")


def main():
    client = Client()
    live, large, workers = Client().watch("jobs/"), Client().watch("large/"), Client().watch("workers/")

    with ThreadPoolExecutor(WRITERS) as pool:
        writing = pool.map(write_jobs, range(WRITERS))
        show("live", take(live, WRITERS * JOBS))
        list(writing)
    show("resumed", take(Client().watch("jobs/", start_revision=1), WRITERS * JOBS))

    for size in [2_000, 20_000, 100_000, 1_000_000]:
        client.put(f"large/{size}", "v" * size)
        show(f"a value of {size} bytes", take(large, 1))

    leases = [client.grant() for _ in range(20)]
    for worker, lease in enumerate(leases):
        client.put(f"workers/{worker}", "up", lease)
    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(client.revoke, leases))
    show("leases", take(workers, 2 * len(leases)))

    client.show_own_features()


Client = {"etcd3gw": Etcd3gw, "etcd3-py": Etcd3Py}[sys.argv[1]]
# A normal exit would wait for the threads of etcd3gw's watches.
try:
    main()
except Exception:  # noqa: BLE001
    traceback.print_exc()
    os._exit(1)
sys.stdout.flush()
os._exit(0)
