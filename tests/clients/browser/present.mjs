// Checks in Chromium that each view follows the cluster or says that it is out of date, and that the console loses no lease and
// leaves no token behind.
//
// usage: node present.mjs http://127.0.0.1:2379 PICTURES     (the first member of a new cluster of three, and a folder)
//
// $PROCESSES has the process IDs of infra-1 to infra-3, separated by commas: the script pauses these members. The other variables
// are those of editing.mjs.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { dirname } from "node:path";
import { after, afterEach, beforeEach, test } from "node:test";
import { promisify } from "node:util";
import {
  address,
  base64,
  browser,
  check,
  LASTING,
  logIn,
  logInto,
  open,
  picture,
  post,
  put,
  server,
  users,
  visit,
} from "./support.mjs";

const processes = process.env.PROCESSES.split(",").map(Number);
const { members } = await post("cluster/member/list", {});
members.sort((a, b) => a.name.localeCompare(b.name));
const signalMembers = (signal, ...indexes) => indexes.forEach((index) => process.kill(processes[index], signal));

let page;
/** Of the user root, once authentication is enabled. */
let token;

beforeEach(async () => (page = await open()));
afterEach(async () => {
  signalMembers("SIGCONT", 0, 1, 2);
  await page.context().close();
  assert.deepEqual(page.problems, []);
});
after(() => browser.close());

const see = (text, where = page) => where.getByText(text).first().waitFor();
const seeNo = (text) => page.getByText(text).first().waitFor({ state: "hidden" });
const press = (name) => page.getByRole("button", { name, exact: true }).click();
const link = (name) => page.getByRole("link", { name, exact: true });
const read = async (key) => (await post("kv/range", { key: base64(key) }, token)).kvs?.[0];
const prefix = (text) => ({ key: base64(text), range_end: base64(`${text.slice(0, -1)}0`) });

async function look(name) {
  await check(page, name);
  await picture(page, `present-${name}`);
}

/** Waits until the page has begun this many more rounds of updates. */
async function ticks(count) {
  for (let tick = 0; tick < count; tick++) await page.waitForRequest("**/v3/auth/status");
}

/** The HTTP status of a call at any member. */
async function statusAt(index, path, request, authorization = "") {
  const options = { method: "POST", headers: { authorization }, body: JSON.stringify(request) };
  return (await fetch(`${members[index].clientURLs[0]}/v3/${path}`, options)).status;
}

test("saving keeps the lease, and says when it cannot", async () => {
  const { ID: lease } = await post("lease/grant", { TTL: LASTING });
  await post("kv/put", { key: base64("leased"), value: base64("first"), lease });
  await visit(page, "keys/leased");
  await press("Edit");
  await page.getByRole("textbox", { name: "Value" }).fill("second");
  await press("Save");
  await see("version 2");
  assert.equal((await read("leased")).lease, lease);

  await press("Edit");
  await post("lease/revoke", { ID: lease });
  await press("Save");
  await press("Keep my text anyway");
  await see("without a lease");
  await look("lease");
});

test("a deleted key follows a put and a deletion between two reads", async () => {
  const brief = { key: base64("brief") };
  await put("brief", "first");
  const deleted = await post("kv/deleterange", brief);
  const watching = page.waitForResponse("**/v3/watch");
  await visit(page, "keys/brief");
  await see(`deleted at revision ${deleted.header.revision}`);
  await watching;

  // The page's reads wait until the key has gone again.
  const { promise: isGone, resolve } = Promise.withResolvers();
  await page.route("**/v3/kv/range", (route) => isGone.then(() => route.continue()));
  await put("brief", "second");
  const again = await post("kv/deleterange", brief);
  resolve();
  await see(`deleted at revision ${again.header.revision}`);
});

test("leases appear and disappear", async () => {
  await visit(page, "leases");
  await see("Leases: 0");
  await post("lease/grant", { ID: "171", TTL: LASTING });
  await link("ab").click();
  await see("That deletes 0 keys");
  await post("lease/revoke", { ID: "171" });
  await see("does not exist or has expired");
});

test("the tree follows, and a search says that it is out of date", async () => {
  await put("tree/old", "needle");
  await visit(page, "keys");
  await press("▸ tree/");
  await link("old").waitFor();
  await put("tree/new", "");
  await post("kv/deleterange", { key: base64("tree/old") });
  await link("new").waitFor();
  await link("old").waitFor({ state: "detached" });

  await page.getByLabel("Kind of search").selectOption("value");
  await page.getByLabel("Search for a text").fill("needle");
  await see(/^0 found/);
  await put("tree/new", "needle");
  await see("may be out of date");
  await look("search");
  await press("Read again");
  await see(/^1 found/);
  await seeNo("may be out of date");
});

test("a folder shows how many keys it has, and which take the space", async () => {
  const small = Array.from({ length: 300 }, (_, index) => `space/small/${String(index).padStart(3, "0")}`);
  for (const key of small) await put(key, "12345");
  await put("space/large/one", "x".repeat(93_985));
  await visit(page, `${address("space/")}?folder`);
  await see("301 keys");
  await press("Show what takes the space");
  await see("100 kB in 301 keys");
  const cells = await page.getByRole("region", { name: "Largest entries" }).locator("td").allTextContents();
  assert.deepEqual(cells, ["space/large/", "1", "94.0 kB", "94 %", "space/small/", "300", "6.00 kB", "6 %"]);
  await look("sizes");
  await put("space/more", "");
  await see("302 keys");
  await see("may be out of date");
});

test("an open console writes nothing, and lists no keys while none change", async () => {
  for (const [screen, text] of [
    ["users", "Roles: 0"],
    [`${address("space/")}?folder`, "Watching."],
  ]) {
    await visit(page, screen);
    await see(text);
    // The first rounds complete what the screen began to read when it opened.
    await ticks(3);
    const before = (await post("maintenance/status", {})).raftIndex;
    const lists = [];
    page.on("request", (request) => /range_end|"prefix"/.test(request.postData()) && lists.push(request.url()));
    await ticks(2);
    assert.deepEqual([(await post("maintenance/status", {})).raftIndex, lists], [before, []]);
  }
});

test("a copied command reaches this cluster", async () => {
  const run = async (code) => {
    const env = { PATH: `${dirname(process.env.CTL)}:${process.env.PATH}` };
    const line = await code.textContent();
    // Without its endpoint, the command would go to whatever runs on this machine.
    assert.ok(line.includes(`KVORUMCTL_ENDPOINTS=${server} `), line);
    return (await promisify(execFile)("sh", ["-c", line], { env })).stdout;
  };
  await visit(page, "users");
  await press("Add role…");
  await page.getByLabel("Name").fill("copied");
  await run(page.locator(".command code"));
  await press("Cancel");
  await page.getByRole("cell", { name: "copied", exact: true }).waitFor();

  const findings = [{ cause: "advice", summary: "A notice.", advice: "Run `kvorumctl role list`." }];
  await page.route("**/v3/diagnostics/examine", (route) => route.fulfill({ json: { findings } }));
  await visit(page, "now");
  assert.equal(await run(page.locator(".advice code")), "copied\n");
});

test("members follow a leader that fails and returns", async () => {
  const { leader } = await post("maintenance/status", {});
  const leading = members.findIndex(({ ID }) => ID === leader);
  const transfer = { targetID: members[1].ID };
  if (leading !== 1) assert.equal(await statusAt(leading, "maintenance/transfer-leadership", transfer), 200);
  const state = page.locator("tr", { hasText: "infra-2" }).locator(".state");
  await visit(page, "members");
  await see(/^leader$/, state);

  signalMembers("SIGSTOP", 1);
  await see("follower, no answer", state);
  await see(/^leader$/);
  await look("members");
  signalMembers("SIGCONT", 1);
  await see(/^follower$/, state);
});

test("a view of a member that does not answer says that it is out of date", async () => {
  await visit(page, "members");
  await see(/^leader$/);
  const other = await open();
  await visit(other, "keys");
  await see("tree/", other);
  signalMembers("SIGSTOP", 0);
  await see("Out of date since", other);
  await see("tree/", other);
  await other.context().close();
  await see(/Out of date since .* The member does not answer/);
  await look("silent");
  signalMembers("SIGCONT", 0);
  await seeNo("Out of date");
});

test("a lost quorum is named in plain words, which leave when it returns", async () => {
  const others = await Promise.all(["leases", "users", "members"].map(async (screen) => [await open(), screen]));
  signalMembers("SIGSTOP", 1, 2);
  await visit(page, `${address("tree/")}?folder`);
  await see("may be stale");
  await see(/Changes are not shown.* quorum/);
  await look("no-quorum");
  for (const [other, screen] of others) {
    await visit(other, screen);
    await see("it may have lost its quorum", other);
    assert.doesNotMatch(await other.locator("body").innerText(), /etcdserver|deadline/);
  }

  signalMembers("SIGCONT", 1, 2);
  await seeNo("may be stale");
  await see("Watching.");
  for (const [other] of others) {
    await other.getByText("quorum").filter({ visible: true }).waitFor({ state: "detached" });
    await other.locator("main .panel").first().waitFor();
    await other.context().close();
  }
});

// With authentication, which stays enabled from here on

test("a limited user finds its keys by the beginning of their prefix", async () => {
  for (const [name, password] of Object.entries(users)) {
    await post("auth/user/add", { name, password });
    await post("auth/role/add", { name });
    await post("auth/user/grant", { user: name, role: name });
  }
  await post("auth/role/grant", { name: "reader", perm: prefix("tree/") });
  await put("tree/new", "needle");
  await post("auth/enable", {});
  token = await logInto("root");

  await page.reload();
  await logIn(page, "reader");
  await link("Keys").click();
  const search = page.getByLabel("Search by prefix");
  for (const text of ["t", "tree", "tree/n"]) {
    await search.fill("space");
    await see("reader may read no keys with this prefix");
    await search.fill(text);
    await link("new").waitFor();
  }
});

test("a change of roles shows without a reload", async () => {
  await logIn(page, "reader");
  await link("Keys").click();
  await link("new").click();
  await see("needle");
  await post("auth/role/add", { name: "writer" }, token);
  await post("auth/role/grant", { name: "writer", perm: { permType: "WRITE", ...prefix("tree/") } }, token);
  await post("auth/user/grant", { user: "reader", role: "writer" }, token);
  await page.getByRole("button", { name: "Edit" }).waitFor();

  await link("Users").click();
  await post("auth/user/grant", { user: "reader", role: "root" }, token);
  await see("Users: 2");
  await post("auth/user/revoke", { name: "reader", role: "root" }, token);
  await see("You are reader");
});

test("a call that overlaps a change of roles ends no login", async () => {
  await logIn(page, "root");
  await link("Leases").waitFor();
  const refusal = { status: 400, json: { code: 3, message: "etcdserver: revision of auth store is old" } };
  await page.route("**/v3/keys/leases", (route) => route.fulfill(refusal), { times: 1 });
  await link("Leases").click();
  await see("Leases: 0");
});

test("neither new roles nor an expired login interrupt somebody who types", async () => {
  await logIn(page, "reader");
  await link("Keys").click();
  await link("new").click();
  await press("Edit");
  const field = page.getByRole("textbox", { name: "Value" });
  await field.fill("much work");
  await post("auth/role/grant", { name: "reader", perm: prefix("space/") }, token);
  await ticks(2);
  await post("auth/user/changepw", { name: "reader", password: users.reader }, token);
  await see("Your login has expired");
  assert.equal(await field.inputValue(), "much work");
  await look("expired");
});

test("logging out revokes the token at all members, or says that it did not", async () => {
  const begin = async () => {
    await logIn(page, "root");
    await page.getByRole("button", { name: "Log out" }).waitFor();
    return page.evaluate(() => sessionStorage.getItem("kvorum-token"));
  };
  // A put also waits until the member has applied all earlier entries.
  const puts = (copy) => Promise.all([0, 1, 2].map((index) => statusAt(index, "kv/put", { key: base64("key") }, copy)));
  const copy = await begin();
  assert.deepEqual(await puts(copy), [200, 200, 200]);
  const logout = page.waitForResponse("**/v3/sessions/log-out");
  await press("Log out");
  await logout;
  assert.deepEqual(
    [await puts(token), await puts(copy)],
    [
      [200, 200, 200],
      [401, 401, 401],
    ],
  );
  await see("your token is revoked");
  await look("logout");

  await begin();
  await page.route("**/v3/sessions/log-out", (route) => route.abort());
  await press("Log out");
  await see("a copy of it may still be valid");
});
