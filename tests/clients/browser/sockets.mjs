// Opens WebSockets to the JSON gateway from a web page and prints what the page receives, without the identifiers that
// a server chooses and without spaces, which etcd inserts at random.
//
// usage: node sockets.mjs http://127.0.0.1:2379     (a new server without data)

import { createServer } from "node:http";
import { chromium } from "playwright-core";

/** Runs in the page. Returns the lines to print. */
async function visit(server) {
  const lines = [];
  const neutral = (text) =>
    text.replace(/, "/g, ',"').replace(/"(cluster_id|member_id|raft_term|token)":"[^"]*"/g, '"$1":""');

  const post = async (path, body, token) => {
    const headers = token ? { authorization: token } : {};
    const response = await fetch(server + path, { method: "POST", headers, body: JSON.stringify(body) });
    const text = await response.text();
    lines.push(`POST ${path} ${response.status} ${neutral(text)}`);
    return text ? JSON.parse(text) : {};
  };

  // Messages, and the end of the socket, in order.
  const open = async (name, path, protocols) => {
    const socket = new WebSocket(server.replace("http", "ws") + path, protocols);
    const received = [];
    let arrived = () => {};
    const add = (text) => {
      received.push(text);
      arrived();
    };
    socket.onmessage = (message) => add(neutral(message.data));
    socket.onclose = (close) => add(`closed, code ${close.code}, clean ${close.wasClean}`);
    await new Promise((resolve) => {
      socket.onopen = resolve;
      socket.onerror = resolve;
    });
    lines.push(`${name}: open ${socket.readyState === WebSocket.OPEN}, protocol "${socket.protocol}"`);
    const next = async () => {
      if (received.length === 0) {
        const patience = setTimeout(() => add("nothing"), 20_000);
        await new Promise((resolve) => (arrived = resolve));
        clearTimeout(patience);
      }
      lines.push(`${name}: ${received.shift()}`);
    };
    const send = (message) => socket.send(typeof message === "string" ? message : JSON.stringify(message));
    return { send, next, received, socket };
  };

  const watch = await open("watch", "/v3/watch");
  watch.send({ create_request: { key: btoa("a"), prev_kv: true } });
  await watch.next();
  watch.send({ create_request: { key: btoa("b"), watch_id: "7" } });
  await watch.next();
  for (const [key, value] of [["a", "1"], ["a", "2"], ["b", "<é>"]]) {
    await post("/v3/kv/put", { key: btoa(key), value: btoa(value) });
    await watch.next();
  }
  await post("/v3/kv/deleterange", { key: btoa("a") });
  await watch.next();
  watch.send({ cancel_request: { watch_id: "7" } });
  await watch.next();
  watch.send({ progress_request: {} });
  await watch.next();
  // One message may hold several requests.
  watch.send('{"create_request":{"key":"Yw=="}} {"create_request":{"key":"Yw==","start_revision":"1"}}');
  await watch.next();
  await watch.next();
  await post("/v3/kv/put", { key: btoa("c"), value: btoa("x".repeat(70_000)) });
  await watch.next();
  lines[lines.length - 1] = `watch: a long event, ${lines.at(-1).length} characters`;
  watch.socket.close(1000);
  await watch.next();

  const invalid = await open("invalid", "/v3/watch");
  // It has no answer.
  invalid.send("nonsense");
  await post("/v3/kv/range", { key: btoa("b") });
  lines.push(`invalid: ${invalid.received.length} messages`);
  const unknown = await open("unknown path", "/v3/nothing");
  await unknown.next();
  const lease = await open("keep-alive", "/v3/lease/keepalive");
  await post("/v3/lease/grant", { ID: "5", TTL: "100" });
  lease.send({ ID: "5" });
  await lease.next();
  lease.send({ ID: "6" });
  await lease.next();
  lease.socket.close();

  await post("/v3/auth/user/add", { name: "root", password: "secret" });
  await post("/v3/auth/role/add", { name: "root" });
  await post("/v3/auth/user/grant", { user: "root", role: "root" });
  await post("/v3/auth/enable", {});
  const { token } = await post("/v3/auth/authenticate", { name: "root", password: "secret" });
  const allowed = await open("with a token", "/v3/watch", ["Bearer", token]);
  allowed.send({ create_request: { key: btoa("a") } });
  await allowed.next();
  await post("/v3/kv/put", { key: btoa("a"), value: btoa("3") }, token);
  await allowed.next();
  for (const [name, protocols] of [["without a token", []], ["with a wrong token", ["Bearer", "wrong"]]]) {
    const refused = await open(name, "/v3/watch", protocols);
    refused.send({ create_request: { key: btoa("a") } });
    await refused.next();
  }
  return lines;
}

// A page of another origin, as any web application's.
const page = createServer((_, response) => response.end("<!doctype html>"));
await new Promise((resolve) => page.listen(0, "127.0.0.1", resolve));
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: ["--disable-background-networking", "--disable-component-update", "--disable-sync"],
});
try {
  const tab = await browser.newPage();
  await tab.goto(`http://127.0.0.1:${page.address().port}`);
  console.log((await tab.evaluate(visit, process.argv[2])).join("\n"));
} finally {
  await browser.close();
  page.close();
}
