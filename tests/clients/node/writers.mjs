// Prints what the npm package etcd3 sees of an empty server while several tasks write, without what depends on timing.
//
// usage: node writers.mjs PORT     in a folder with the packages of package.json

import { createHash } from "node:crypto";
import { once } from "node:events";
import { createRequire } from "node:module";
import net from "node:net";

const { Etcd3 } = createRequire(`${process.cwd()}/`)("etcd3");

const WRITERS = 4;
const JOBS = 100;
const TIMEOUT_MILLISECONDS = 60_000;
const port = Number(process.argv[2]);
const client = new Etcd3({ hosts: `127.0.0.1:${port}` });
const times = (count, work) => Promise.all(Array.from({ length: count }, (_, index) => work(index)));

/** Passes connections on to the server, unless it is down. */
async function startRelay() {
  const sockets = new Set();
  const relay = { isDown: false, cut: () => sockets.forEach((socket) => socket.destroy()) };
  const server = net.createServer((near) => {
    if (relay.isDown) return near.destroy();
    const far = net.connect(port, "127.0.0.1");
    for (const socket of [near, far]) sockets.add(socket.on("error", () => {}));
    near.pipe(far).pipe(near);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return Object.assign(relay, { client: new Etcd3({ hosts: `127.0.0.1:${server.address().port}` }) });
}

/** Starts a watch. `show` waits until it has had so many events, and prints a summary of them. */
async function watch(builder) {
  const watcher = builder.watcher();
  const events = [];
  watcher.on("data", (response) => events.push(...response.events));
  await once(watcher, "connected");

  async function show(name, count) {
    const signal = AbortSignal.timeout(TIMEOUT_MILLISECONDS);
    while (events.length < count) {
      await once(watcher, "data", { signal }).catch((cause) => {
        throw new Error(`${name}: ${events.length} of ${count} events`, { cause });
      });
    }
    const revisions = events.map((event) => Number(event.kv.mod_revision));
    const isOrdered = revisions.every((revision, index) => index === 0 || revisions[index - 1] < revision);
    const contents = events.map((event) => `${event.type} ${event.kv.key} ${event.kv.value}`).sort();
    const digest = createHash("sha256").update(contents.join()).digest("hex");
    console.log(`${name}: ${events.length} events, in order: ${isOrdered}, ${digest}`);
  }
  return { watcher, show };
}

const relay = await startRelay();
const live = await watch(client.watch().prefix("jobs/"));
const interrupted = await watch(relay.client.watch().prefix("jobs/"));
await client.put("jobs/first").value("job");
await interrupted.show("before the outage", 1);

relay.isDown = true;
relay.cut();
await times(WRITERS, async (writer) => {
  for (let job = 0; job < JOBS; job++) {
    await client.put(`jobs/${writer}/${job}`).value(`job ${job}`);
    await client.put("heartbeat").value("");
  }
});
await live.show("live", 1 + WRITERS * JOBS);
await live.watcher.cancel();

// After a lost connection, the client resumes after the revision in the last header. A second outage would lose every
// event that such a header has covered too early.
const resumed = once(interrupted.watcher, "data");
relay.isDown = false;
const [first] = await resumed;
console.log(`events of the first response: ${first.events.length}, resuming after: ${first.header.revision}`);
await interrupted.show("after the outage", 1 + WRITERS * JOBS);

const large = await watch(client.watch().prefix("large/"));
await times(3, (index) => client.put(`large/${index}`).value("v".repeat(1_000_000)).exec());
await large.show("large values", 3);

const increment = async (txn) => txn.put("counter").value((await txn.get("counter").number()) + 1);
await client.put("counter").value(0);
await times(WRITERS, async () => {
  for (let round = 0; round < 5; round++) {
    await client.stm({ retries: 100 }).transact(increment);
  }
});
console.log(`counter: ${await client.get("counter").number()}`);

const workers = await watch(client.watch().prefix("workers/"));
await times(20, async (worker) => {
  const lease = client.lease(600, { autoKeepAlive: false });
  await lease.put(`workers/${worker}`).value("up");
  await lease.keepaliveOnce();
  await lease.revoke();
});
await workers.show("leases", 40);
process.exit(0);
