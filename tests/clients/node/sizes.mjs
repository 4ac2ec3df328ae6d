// Puts, lists and watches values with the npm package etcd3, on grpc-js.
// tests/interop/tests/suite/real_clients/sizes.rs says how.
//
// usage: node sizes.mjs URL WRITERS SIZE...     in a folder with the packages of package.json

import { on } from "node:events";
import { createRequire } from "node:module";

const { Etcd3 } = createRequire(`${process.cwd()}/`)("etcd3");

const client = new Etcd3({ hosts: process.argv[2], grpcOptions: { "grpc.max_receive_message_length": -1 } });
const [writers, ...sizes] = process.argv.slice(3).map(Number);
const watcher = await client.watch().prefix("k").create();
watcher.on("disconnected", (error) => watcher.emit("error", error));
const events = on(watcher, "put");

for (const size of sizes) {
  const value = Buffer.alloc(size, "v");
  await Promise.all(Array.from({ length: writers }, (_, writer) => client.put(`k${writer}`).value(value).exec()));

  const listed = Object.values(await client.getAll().prefix("k").buffers()).map((one) => one.length);
  const watched = [];
  while (watched.length < writers) watched.push((await events.next()).value[0].value.length);
  console.log(`listed ${listed} watched ${watched}`);
}
await watcher.cancel();
client.close();
