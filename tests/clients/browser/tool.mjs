// Uses the console of `kvorumctl console` on etcd, in Chromium.
//
// usage: LINK=http://… node tool.mjs http://127.0.0.1:2379 PICTURES     (a new member of etcd, and a folder)
//
// $LINK is what the tool printed. The other variables are those of editing.mjs.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { connect, createServer as createRelay } from "node:net";
import { dirname } from "node:path";
import { after, test } from "node:test";
import { address, base64, browser, check, LASTING, open, picture, post, put, visit } from "./support.mjs";

const link = new URL(process.env.LINK);
const page = await open();
after(() => browser.close());

const see = (text, where = page) => where.getByText(text).first().waitFor();
const press = (name) => page.getByRole("button", { name, exact: true }).click();
const stored = async (key) => (await post("kv/range", { key: base64(key) })).kvs?.[0].value;

async function look(name) {
  await check(page, name);
  await picture(page, `tool-${name}`);
}

/** Returns the origin of a server that ends with the test. */
async function listen(context, server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close());
  return `http://127.0.0.1:${server.address().port}`;
}

test("the link opens one browser, with all its tabs", async (context) => {
  await see("answers runs etcd");
  await page.getByRole("region", { name: "Members" }).getByText("leader").waitFor();
  assert.equal(page.url(), `${link.origin}/console#/now`);
  await look("now");
  await page.reload();
  await see("answers runs etcd");
  for (const url of [link.origin, link.href]) {
    const tab = await page.context().newPage();
    await tab.goto(url);
    await see("answers runs etcd", tab);
    await tab.close();
  }

  // Another browser, through a tunnel with another port.
  const relay = createRelay((socket) => {
    const target = connect(link.port, link.hostname);
    for (const end of [socket, target]) end.on("error", () => socket.destroy());
    socket.pipe(target).pipe(socket);
  });
  const tunnel = await listen(context, relay);
  const stranger = await browser.newPage();
  await stranger.goto(tunnel);
  await see("Open the link that kvorumctl console printed", stranger);
  await stranger.goto(`${tunnel}/console${link.hash}`);
  await see("This link has been used already", stranger);
  await stranger.close();
});

test("a page on another port gets no session, and cannot act with one", async (context) => {
  const received = [];
  const server = createServer((request, response) => (received.push(...request.rawHeaders), response.end()));
  const foreign = await page.context().newPage();
  await foreign.goto(await listen(context, server));
  const session = await page.evaluate(() => localStorage.getItem("kvorumctl-session"));
  const outcomes = await foreign.evaluate(
    async ([origin, authorization, body]) => {
      const send = (options) => fetch(`${origin}/v3/kv/put`, { method: "POST", body, credentials: "include", ...options });
      await send({ mode: "no-cors" }).catch(() => {});
      const socket = new WebSocket(`${origin.replace("http", "ws")}/v3/kv/put`);
      return [
        await new Promise((resolve) => (socket.onopen = socket.onerror = ({ type }) => resolve(type))),
        await send({ headers: { authorization } }).catch(({ name }) => name),
        localStorage.length + document.cookie.length,
      ];
    },
    [link.origin, session, JSON.stringify({ key: base64("foreign"), value: base64("1") })],
  );
  await foreign.close();
  assert.deepEqual(outcomes, ["error", "TypeError", 0]);
  assert.ok(session && !received.join().includes(session));
  assert.equal(await stored("foreign"), undefined);
});

test("a key is found, followed, and restored after its deletion", async () => {
  await put("app/config", "a: 1\r\n\tb\n");
  await visit(page, "keys");
  await page.getByRole("button", { name: "app/" }).click();
  await page.getByRole("link", { name: "config" }).click();
  await see("version 1");
  await post("kv/deleterange", { key: base64("app/config") });
  await see("This key was deleted");
  await page.locator(".revision").nth(1).click();
  await press("Restore…");
  await look("restore");
  await press("Restore revision");
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.equal(await stored("app/config"), base64("a: 1\r\n\tb\n"));
});

test("an offered command reaches the cluster of the tool", async () => {
  await visit(page, address("app/config"));
  await press("Edit");
  await page.getByRole("textbox", { name: "Value" }).fill("two  spaces");
  const line = await page.locator(".command code").textContent();
  assert.match(line, /\| KVORUMCTL_ENDPOINTS=\S+ kvorumctl txn$/);
  execFileSync("sh", ["-c", line], { env: { PATH: `${dirname(process.env.CTL)}:${process.env.PATH}` } });
  assert.equal(await stored("app/config"), base64("two  spaces"));
});

test("the tree and a folder's size follow etcd", async () => {
  await visit(page, "keys/app/?folder");
  await see(/^1 key$/);
  await put("app/added", "1");
  await see(/^2 keys$/);
  await page.locator(".side").getByRole("link", { name: "added" }).waitFor();
  await press("Show what takes the space");
  await see("31 B in 2 keys");
});

test("leases, users and members work", async () => {
  const submit = async (name) => {
    await press(name);
    await page.getByRole("dialog").waitFor({ state: "detached" });
  };
  await post("lease/grant", { ID: "171", TTL: LASTING });
  await post("kv/put", { key: base64("leased"), lease: "171" });
  await visit(page, "leases");
  await page.getByRole("link", { name: "ab", exact: true }).click();
  await page.getByRole("link", { name: "leased" }).waitFor();
  await press("Keep alive once…");
  await submit("Keep alive once");
  await visit(page, "users");
  await press("Add role…");
  await page.getByLabel("Name").fill("ops");
  await submit("Add role");
  assert.deepEqual((await post("auth/role/list", {})).roles, ["ops"]);
  await visit(page, "members");
  await press("Defragment…");
  await see("etcd serves no clients meanwhile");
  await submit("Defragment");
  assert.deepEqual(page.problems, []);
});
