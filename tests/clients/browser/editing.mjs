// Changes keys through the console, in Chromium, and checks the bytes that the cluster stores.
//
// usage: node editing.mjs http://127.0.0.1:2379 PICTURES     (a new cluster without data, and a folder)
//
// $CTL is kvorumctl. The other variables are those of console.mjs.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFile } from "node:fs/promises";
import { dirname } from "node:path";
import { after, afterEach, test } from "node:test";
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
  sizes,
  users,
  visit,
} from "./support.mjs";

const page = await open();
await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
/** Of the user root, once authentication is enabled. */
let token;

after(() => browser.close());
afterEach(async () => {
  await page.unrouteAll({ behavior: "wait" });
  await page.keyboard.press("Escape");
  assert.deepEqual(page.problems.splice(0), []);
});

// The cluster

const range = (prefix) => ({ key: base64(prefix), range_end: base64(`${prefix.slice(0, -1)}0`) });
const read = async (key) => (await post("kv/range", { key: base64(key) }, token)).kvs?.[0];
const stored = async (key) => (await read(key).then((found) => found && Buffer.from(found.value ?? "", "base64")))?.toString();
const remove = (key) => post("kv/deleterange", { key: base64(key) }, token);
const contents = async (prefix) =>
  ((await post("kv/range", range(prefix), token)).kvs ?? []).map(({ key, value }) => ({ key, value }));
const numbered = (prefix, count) => Array.from({ length: count }, (_, index) => prefix + String(index).padStart(5, "0"));

async function putAll(keys, value) {
  for (let start = 0; start < keys.length; start += 128) {
    const success = keys.slice(start, start + 128).map((key) => ({ request_put: { key: base64(key), value: base64(value) } }));
    await post("kv/txn", { success }, token);
  }
}

async function shell(line, program = "sh") {
  const env = { PATH: `${dirname(process.env.CTL)}:${process.env.PATH}`, ETCDCTL_ENDPOINTS: server };
  return (await promisify(execFile)(program, ["-c", line], { env })).stdout;
}

// The page

const button = (name) => page.getByRole("button", { name, exact: true });
const press = (name) => button(name).click();
const field = (name) => page.getByRole("textbox", { name, exact: true });
const see = (text) => page.getByText(text).first().waitFor();
const dialog = page.getByRole("dialog");
const value = page.getByRole("region", { name: /^Value at/ });
const confirm = (text) => page.getByLabel("To confirm").fill(text);
/** What somebody gets who selects the command and copies it. */
const offered = () =>
  page
    .locator(".command code")
    .last()
    .evaluate((code) => (getSelection().selectAllChildren(code), String(getSelection())));

async function paste(name, text) {
  await field(name).focus();
  await page.evaluate((copied) => navigator.clipboard.writeText(copied), text);
  await page.keyboard.press("Control+V");
}

async function go(hash) {
  await visit(page, "members");
  await button("Compact…").waitFor();
  await visit(page, hash);
}

async function edit(key) {
  await go(address(key));
  await press("Edit");
}

async function save() {
  await press("Save");
  await value.waitFor();
}

async function beginKey(key, text) {
  await go("keys");
  await press("New key…");
  await paste("Key", key);
  await paste("Value", text);
}

async function submit(name) {
  await press(name);
  await dialog.waitFor({ state: "detached" });
}

async function openFolder(prefix) {
  await go(`${address(prefix)}?folder`);
  await see("Watching.");
}

async function chooseFile(content) {
  const chooser = page.waitForEvent("filechooser");
  await press("Import…");
  await (await chooser).setFiles({ name: "keys.json", mimeType: "application/json", buffer: Buffer.from(content) });
}

const exportOf = (keys, text) => JSON.stringify({ kvs: keys.map((key) => ({ key: base64(key), value: base64(text) })) });

/** Checks the screen wide and light, and narrow and dark. With $ALL_PICTURES, also the other way round. */
async function looksRight(name) {
  const looks = ["narrow dark", ...(process.env.ALL_PICTURES ? ["narrow light", "wide dark"] : []), "wide light"];
  for (const [size, colorScheme] of looks.map((look) => look.split(" "))) {
    await page.setViewportSize(sizes[size]);
    await page.emulateMedia({ colorScheme });
    await check(page, `${name}, ${size}, ${colorScheme}`);
    if (process.env.ALL_PICTURES) await picture(page, `editing-${name}-${size}-${colorScheme}`);
  }
}

const YAML = `# The web tier\nname: "web" # quoted\nreplicas: 3\nports:\n  - port: 80\n    open: true\nscript: |\n  echo a: 1\nurl: http://a/#b\n`;

// Byte for byte

test("pasted keys and values are stored as they are", async () => {
  for (const [key, text] of [
    ["paste/yaml", YAML],
    ["paste/ two  spaces\t\r\nand\rlines\n ", "\n\ta \r\nb\rc\n\u00a0ü😀  \r\n\r"],
  ]) {
    await beginKey(key, text);
    await submit("Create key");
    assert.equal(await stored(key), text);
  }
});

test("an edit leaves the other ends of lines as they are", async () => {
  for (const [before, position, keys, expected] of [
    ["a\r\nb\rc\nd\t ", 3, ["x"], "a\r\nbx\rc\nd\t "],
    ["\r\n\r\r\n\n", 2, ["Backspace"], "\r\n\r\n\n"],
    ["\r\n\r\r\n\n", 2, ["Delete"], "\r\n\r\n"],
    ["a\n\r\r", 2, ["Enter"], "a\n\n\r\r"],
    ["a\r\nb\r\n", 3, ["Enter", "c"], "a\r\nb\r\nc\r\n"],
    ["a\rb\r\nc\n", 0, ["Control+A", "Delete", "Control+Z", "Control+End", "d"], "a\rb\r\nc\nd"],
  ]) {
    await put("ends", before);
    await edit("ends");
    await field("Value").evaluate((area, at) => (area.focus(), area.setSelectionRange(at, at)), position);
    for (const key of keys) await page.keyboard.press(key);
    await save();
    assert.equal(await stored("ends"), expected);
  }
  await press("Edit");
  await page.keyboard.press("Control+Home");
  await paste("Value", "1\r\n2\n");
  await save();
  assert.equal(await stored("ends"), "1\r\n2\na\rb\r\nc\nd");
  await press("Edit");
  await press("Use LF");
  await save();
  assert.equal(await stored("ends"), "1\n2\na\nb\nc\nd");
});

test("a field for one line refuses several", async () => {
  await go("users");
  await press("Add role…");
  await paste("Name", "a\nb");
  await see("Nothing was pasted");
  assert.equal(await field("Name").inputValue(), "");
});

// Commands

test("the command creates a key, and overwrites none", async () => {
  await beginKey("command/taken", "mine");
  await put("command/taken", "theirs");
  await shell(await offered());
  assert.equal(await stored("command/taken"), "theirs");
  await press("Create key");
  await see("This key exists already");
  await press("Cancel");
});

test("the command has the same bytes as the fields", async () => {
  for (const [key, text] of [
    ["command/two  spaces ", "a  b"],
    ['--it\'s "$HOME" `id` \\n\u00a0\u202e!', "-x\\\\ '\r\n\t%s ü😀\n"],
  ]) {
    await beginKey(key, text);
    await shell(await offered());
    assert.equal(await stored(key), text);
    await press("Cancel");
  }
});

test("the commands to save and delete spare a newer revision, and keep the lease", async () => {
  const key = Buffer.from("command/\xff\0", "latin1");
  const { ID: lease } = await post("lease/grant", { TTL: LASTING });
  const putLeased = (text) => post("kv/put", { key: base64(key), value: base64(text), lease });
  const commands = async () => {
    await go("keys/command/%ff%00");
    await press("Edit");
    await field("Value").fill("mine\n");
    const saving = await offered();
    await press("Delete…");
    const deleting = await offered();
    await page.keyboard.press("Escape");
    return { saving, deleting };
  };
  await putLeased("first");
  const outdated = await commands();
  await putLeased("theirs");
  for (const line of Object.values(outdated)) await shell(line);
  assert.equal(await stored(key), "theirs");
  await shell((await commands()).saving);
  assert.deepEqual([await stored(key), (await read(key)).lease], ["mine\n", lease]);
  await shell((await commands()).deleting);
  assert.equal(await stored(key), undefined);
});

test("the commands for permissions name the same keys as the buttons", async () => {
  const role = "two  spaces";
  const permissions = async () => (await post("auth/role/get", { role })).perm;
  await post("auth/role/add", { name: role });
  for (const prefix of ["a  b\r\n\u00a0", ""]) {
    await go("users");
    await press("Grant permission…");
    if (prefix) await paste("Keys that begin with", prefix);
    const granting = await offered();
    await submit("Grant permission");
    const granted = await permissions();
    assert.equal(granted[0].key, base64(prefix || "\0"));
    await page.getByRole("button", { name: /^Revoke/ }).click();
    const revoking = await offered();
    await press("Cancel");
    await shell(revoking, "bash");
    assert.equal(await permissions(), undefined);
    await shell(granting, "bash");
    assert.deepEqual(await permissions(), granted);
    await shell(revoking, "bash");
  }
});

// JSON and YAML

test("broken JSON gets a warning, and can be stored", async () => {
  const warning = page.getByText("not valid JSON");
  await put("syntax/json", '{"a": 1}');
  await edit("syntax/json");
  for (const [text, warnings] of [
    ['"a": 1}', 1],
    ['{"a": 2}', 0],
    ['{"a": [2, "b", null],}', 1],
  ]) {
    await field("Value").fill(text);
    assert.equal(await warning.count(), warnings, text);
  }
  await looksRight("editor");
  await save();
  assert.equal(await stored("syntax/json"), '{"a": [2, "b", null],}');
  await press("New key…");
  for (const [text, warnings] of Object.entries({ "[section]\na=1": 0, "[1, 2": 1, "{a}": 1, plain: 0 })) {
    await field("Value").fill(text);
    assert.equal(await warning.count(), warnings, text);
  }
  for (const [text, warnings] of Object.entries({ '{{"a": 1}': 1, "['a']": 1, "{{ .Name }}": 0 })) {
    await field("Value").fill(text);
    assert.equal(await warning.count(), warnings, text);
  }
});

test("YAML with CRLF looks like YAML, and a comparison names other ends of lines", async () => {
  await put("syntax/crlf", "a:\n  b: 1\n");
  await put("syntax/crlf", "a:\r\n  b: 2\r\n");
  await go(address("syntax/crlf"));
  assert.equal(await value.textContent(), "a:\n  b: 2\n");
  assert.deepEqual(await value.locator(".token-name").allTextContents(), ["a", "b"]);
  await see("YAML, CRLF");
  await page.getByLabel("Compare with").selectOption({ index: 2 });
  await see("Only the second value ends its lines with CRLF.");
});

test("JSON and YAML have colours, and the same text", async () => {
  const tokens = (inside, kind) => inside.locator(`.token-${kind}`).filter({ hasText: /\S/ }).allTextContents();
  const kinds = (inside) => Promise.all(["name", "string", "literal", "comment"].map((kind) => tokens(inside, kind)));
  await put("syntax/html", '{"<b>":"\\":<img src=x>","n":[-1.5e3,null]}');
  await go(address("syntax/html"));
  await value.waitFor();
  assert.deepEqual(await kinds(value), [['"<b>"', '"n"'], ['"\\":<img src=x>"'], ["-1.5e3", "null"], []]);
  await put("syntax/yaml", YAML);
  await go(address("syntax/yaml"));
  assert.equal(await value.textContent(), YAML);
  const names = ["name", "replicas", "ports", "port", "open", "script", "url"];
  const expected = [names, ['"web"', "  echo a: 1"], ["3", "80", "true"], ["# The web tier", "# quoted"]];
  assert.deepEqual(await kinds(value), expected);
  await beginKey("syntax/new ", YAML);
  assert.deepEqual(await kinds(dialog), expected);
  await looksRight("new-key");
  const changed = await page.evaluate(async () => {
    const { highlight } = await import("/console/syntax.js");
    const texts = [""];
    for (const text of texts) if (text.length < 4) texts.push(...[...'a:- "#\n|\\'].map((character) => text + character));
    texts.push(...['"', '\\"', " ", "- ", "a ", "1", "' ", ",1"].map((part) => part.repeat(70_000)));
    return texts.filter((text) => ["JSON", "YAML"].some((language) => highlight(text, language)[0].textContent !== text));
  });
  assert.deepEqual(changed, []);
});

test("broken YAML gets a warning that names its line", async () => {
  await put("syntax/broken", YAML);
  await edit("syntax/broken");
  assert.equal(await page.getByText("not valid YAML").count(), 0);
  for (const text of ["a: 1\nb: [1\nc: 2", 'a: 1\nb: "x\n', "a:\n\tb: 1", "a: 1\n  b: 2", "a: 1\nb\nc: 2", "a: 1\na: 2"]) {
    await field("Value").fill(text);
    assert.match(await page.getByText("not valid YAML").textContent(), /Line 2:/, text);
  }
  await press("Cancel");
});

test("a secret is hidden until asked for, and a text that looks like a boolean has quotes", async () => {
  const part = (number, content) => `${String.fromCharCode(number * 8 + 2, content.length)}${content}`;
  await put(
    "secret",
    `k8s\0${part(1, part(1, "v1") + part(2, "Secret"))}${part(2, part(2, part(1, "on") + part(2, "hunter2")))}`,
  );
  await go("keys/secret");
  await value.waitFor();
  assert.ok(!(await page.content()).includes("hunter2"));
  await press("Show secrets");
  assert.equal(await value.textContent(), 'apiVersion: v1\nkind: Secret\ndata:\n  "on": hunter2\n');
});

// Drafts and the keyboard

test("a draft is only discarded after a question", async () => {
  await put("kept ", "old");
  await edit("kept ");
  await page.getByRole("heading", { name: "kept\\x20" }).waitFor();
  await field("Value").fill("much work");
  page.drafts = { asked: 0, discard: false };
  await page.keyboard.press("Escape");
  await press("Cancel");
  await page.getByRole("link", { name: "Leases" }).click();
  await page.waitForFunction(() => location.hash === "#/keys/kept%20");
  assert.deepEqual([page.drafts.asked, await field("Value").inputValue()], [3, "much work"]);
  page.drafts.discard = true;
  await field("Value").press("Control+Enter");
  await value.getByText("much work").waitFor();
  await page.waitForFunction(() => document.activeElement.textContent === "Edit");
  assert.equal(page.drafts.asked, 3);
});

test("showing a newer revision discards no draft", async () => {
  await put("newer", "first");
  await go(address("newer"));
  await value.click();
  await put("newer", "second");
  await button("Show").waitFor();
  let release;
  const held = new Promise((resolve) => (release = resolve));
  await page.route("**/v3/keys/revisions", (route) => held.then(() => route.continue()));
  await press("Show");
  await press("Edit");
  await field("Value").fill("much work");
  release();
  assert.equal(await button("Show").count(), 0);
  // Reads take turns, so this notice follows the one that was held.
  await put("newer", "third");
  await see(`newer revision, ${(await read("newer")).mod_revision}.`);
  assert.equal(await field("Value").inputValue(), "much work");
});

test("a defragmentation may take hours", async () => {
  await go("members");
  await press("Defragment…");
  const request = page.waitForRequest("**/v3/maintenance/defragment");
  await submit("Defragment");
  assert.ok(parseInt((await request).headers()["grpc-timeout"]) >= 24 * 3600);
});

test("the focus stays on a link of the frame, and Tab leaves the tree", async () => {
  await page.getByRole("link", { name: "Members" }).press("Enter");
  await button("Compact…").waitFor();
  assert.equal(await page.evaluate(() => document.activeElement.textContent), "Members");
  await visit(page, "keys");
  await page.getByRole("link", { name: "ends", exact: true }).press("Tab");
  assert.equal(await page.evaluate(() => document.activeElement.textContent), "New key…");
});

// Live changes

test("an open key follows changes, but not while it is edited", async () => {
  await go(address("live/key"));
  await see("This key does not exist");
  await put("live/key", "first");
  await value.getByText("first").waitFor();
  await press("Edit");
  await field("Value").fill("mine");
  await put("live/key", "second");
  await see("This key has a newer revision");
  await remove("live/key");
  await press("Save");
  await press("Keep my text anyway");
  await save();
  assert.equal(await stored("live/key"), "mine");
});

test("a folder lists changes, also those while its watch was broken, and the tree follows", async () => {
  await put("live/old", "1");
  await go("keys");
  await page.getByRole("button", { name: "live/" }).click();
  const old = page.locator(".side").getByRole("link", { name: "old", exact: true });
  await old.waitFor();
  const before = await read("live/old");
  // The first watch ends right after it began.
  const created = `${JSON.stringify({ result: { header: { revision: before.mod_revision }, created: true } })}\n`;
  await page.route("**/v3/watch", (route) => route.fulfill({ body: created }), { times: 1 });
  await put("live/new", "12");
  await page.getByRole("link", { name: "Folder live/" }).click();
  await page.getByRole("cell", { name: "created, 2 B" }).waitFor();
  await put("outside", "1");
  await put("live/new", "123");
  await remove("live/old");
  await page.getByRole("cell", { name: "deleted" }).waitFor();
  const cells = await page.locator("td:not(:first-child)").allTextContents();
  assert.deepEqual(cells, ["live/old", "deleted", "live/new", "changed, 3 B", "live/new", "created, 2 B"]);
  await old.waitFor({ state: "detached" });
  await page.getByLabel("Text in names or values").fill("MINE");
  await press("Find");
  await see("1 found in all 2 keys.");
  await looksRight("folder");
  await putAll(numbered("live/many/", 150), "");
  await page.getByRole("cell", { name: "live/many/00149" }).waitFor();
  assert.equal(await page.locator("tbody tr").count(), 100);
});

test("a folder says when it leaves changes out", async () => {
  await page.route("**/v3/watch", (route) => route.fulfill({ body: " ".repeat(4_100_000) }), { times: 1 });
  await openFolder("flood/");
  await see("Some were left out");
});

// History

test("a revision is restored, unless the key has changed", async () => {
  const binary = Buffer.from([0, 255, 13, 10]);
  const choose = async (index) => {
    await page.locator(".revision").nth(index).click();
    await press("Restore…");
  };
  for (const text of [binary, "a: 1\nb: 2\n", "a: 1\nb: 3\n"]) await put("restored", text);
  await go(address("restored"));
  await choose(1);
  await looksRight("restore");
  await put("restored", "theirs");
  await press("Restore revision");
  await see("Not restored");
  await press("Cancel");
  await press("Show");
  await value.getByText("theirs").waitFor();
  await choose(2);
  await submit("Restore revision");
  assert.equal(await stored("restored"), "a: 1\nb: 2\n");
  await remove("restored");
  await go(address("restored"));
  await choose(5);
  await shell(await offered());
  assert.equal((await read("restored")).value, base64(binary));
});

test("a name that is copied confirms a deletion", async () => {
  await put("no\u00a0break", "1");
  await go(address("no\u00a0break"));
  await press("Delete…");
  await dialog.locator("label code").evaluate((code) => (document.activeElement.blur(), getSelection().selectAllChildren(code)));
  await page.keyboard.press("Control+C");
  await page.getByLabel("To confirm").press("Control+V");
  assert.ok(await button("Delete key").isEnabled());
});

// Folders

test("a search ignores the case of all letters", async () => {
  await put("case/greek", "ΟΔΟΣΑ");
  await openFolder("case/");
  await page.getByLabel("Text in names or values").fill("ΟΔΟΣ");
  await press("Find");
  assert.match(await page.getByText("found in all").textContent(), /^1 found/);
});

test("an import warns before it empties values", async () => {
  await put("names/a", "1");
  await openFolder("names/");
  await chooseFile(await shell("kvorumctl get --prefix names/ --keys-only -w json"));
  assert.match(await dialog.textContent(), /This empties the value of 1 key/);
});

test("a folder is deleted as it was shown, or not at all", async () => {
  await putAll(["gone", "gone0", "gone/a", "gone/b/c"], "1");
  await openFolder("gone/");
  for (const key of ["gone/a", "gone/new"]) {
    await press("Delete folder…");
    assert.equal(await page.getByRole("region", { name: "To delete" }).textContent(), "gone/a\ngone/b/c");
    await confirm("gone/");
    await put(key, "2");
    await press("Delete folder");
    await see("Not deleted");
    await press("Cancel");
  }
  assert.equal((await contents("gone/")).length, 3);
  await press("Delete folder…");
  await confirm("gone/");
  await looksRight("delete");
  await submit("Delete folder");
  await see("Deleted 3 keys.");
  assert.deepEqual([await contents("gone/"), await stored("gone"), await stored("gone0")], [[], "1", "1"]);
});

test("an export has the bytes of one revision, and an import brings them back", async () => {
  await putAll(numbered("move/", 200), "1");
  await put(Buffer.from("move/\xff\0", "latin1"), Buffer.from(Array.from({ length: 256 }, (_, byte) => byte)));
  await put("move/empty", "");
  for (const name of "abc") await put(`move/large-${name}`, Buffer.alloc(1_100_000, name));
  const original = await contents("move/");
  await openFolder("move/");
  let calls = 0;
  await page.route("**/v3/kv/range", async (route) => {
    if (route.request().postDataJSON().limit && ++calls === 2) await put("move/00199", "during the export");
    await route.continue();
  });
  const download = page.waitForEvent("download");
  await press("Export");
  const file = await readFile(await (await download).path());
  await see("Exported 205 keys");
  for (const key of ["move/empty", "move/large-a", "move/large-b", Buffer.from("move/\xff\0", "latin1")]) await remove(key);
  await chooseFile(file);
  await see("Creates 4 keys, overwrites 1, and leaves 200 with the same value.");
  assert.equal(await page.getByRole("region", { name: "To overwrite" }).textContent(), "move/00199");
  assert.ok(await button("Import keys").isDisabled());
  await confirm("overwrite");
  await looksRight("import");
  await submit("Import keys");
  assert.deepEqual(await contents("move/"), original);
  await chooseFile(await shell("kvorumctl get --prefix move/0 -w json"));
  await see("Nothing to import: the cluster has the file's 200 keys already.");
});

test("an import refuses a wrong file, and says how far it got", async () => {
  const keys = numbered("half/", 300);
  await openFolder("half/");
  for (const [content, message] of [
    [exportOf(keys, "1").slice(0, -9), "is no complete export"],
    [exportOf(["half/a", "other"], "1"), "other is outside of this folder"],
    ['{"kvs":[{"key":"aGFsZi9h","value":"!"}]}', "is no complete export"],
    [exportOf(["half/a", "half/a"], "1"), "contains half/a twice"],
  ]) {
    await chooseFile(content);
    await see(message);
  }
  await chooseFile(exportOf(keys, "1"));
  await see("Creates 300 keys");
  await put(keys[200], "theirs");
  await press("Import keys");
  await dialog.getByText("The import stopped at half/00128. Written: 128 of 300 keys. Somebody changed").waitFor();
  assert.deepEqual([(await contents("half/")).length, await stored(keys[200])], [129, "theirs"]);
  await press("Cancel");

  await chooseFile(exportOf(keys, "1"));
  await confirm("overwrite");
  await page.route("**/v3/kv/txn", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await press("Import keys");
  await dialog.getByText("Written: 0 of 172 keys, and perhaps the next 128.").waitFor();
  await press("Cancel");

  // Like a member with a low --max-txn-ops.
  const refusal = { status: 400, json: { code: 3, message: "etcdserver: too many operations in txn request" } };
  await page.route("**/v3/kv/txn", (route) =>
    route.request().postDataJSON().success.length > 30 ? route.fulfill(refusal) : route.continue(),
  );
  await chooseFile(exportOf(keys, "1"));
  await submit("Import keys");
  await see("Imported 44 keys.");
  assert.deepEqual(await contents("half/"), JSON.parse(exportOf(keys, "1")).kvs);
});

test("a search reads all keys, and pauses after many matches", async () => {
  await putAll(numbered("~many/", 1500), "hay");
  await put("~many/last", Buffer.from("\xff a Needle \0", "latin1"));
  await openFolder("~many/");
  await page.getByLabel("Text in names or values").fill("needle");
  await press("Find");
  await see("1 found in all 1,501 keys.");
  // A list that was continued follows changes too.
  await press("More…");
  await page.getByRole("link", { name: "00399", exact: true }).waitFor();
  await put("~many/00300+", "");
  await page.getByRole("link", { name: "00300+", exact: true }).waitFor();
  await remove("~many/00300+");
  await page.getByLabel("Kind of search").selectOption("name");
  await page.getByLabel("Search for a text").fill("~MANY/00");
  await see(/^200 found in the first/);
  await press("Search further");
  await see(/^400 found in the first/);
  assert.deepEqual(await page.locator(".side .tree a").allTextContents(), numbered("~many/", 400));
});

// With authentication, which stays enabled from here on

test("a draft survives an expired login, but only for its author", async () => {
  for (const [name, password] of Object.entries(users)) {
    await post("auth/user/add", { name, password });
    await post("auth/role/add", { name });
    await post("auth/user/grant", { user: name, role: name });
  }
  for (const perm of [range("live/"), { key: base64("live/key") }, { key: base64("outside") }]) {
    await post("auth/role/grant", { name: "reader", perm });
  }
  await put("draft/early", "");
  await edit("draft/early");
  await field("Value").fill("typed without a login");
  // A call in the background may bring the form for the login first.
  const saving = await button("Save").elementHandle();
  await post("auth/enable", {});
  token = await logInto("root");
  await saving.evaluate((element) => element.click());
  await logIn(page, "root");
  await save();
  assert.equal(await stored("draft/early"), "typed without a login");
  await put("draft/early", "followed", token);
  await value.getByText("followed").waitFor();
  const expireAt = async (name) => {
    const refusal = { status: 401, json: { code: 16, message: "etcdserver: invalid auth token" } };
    await page.route("**/v3/kv/txn", (route) => route.fulfill(refusal), { times: 1 });
    await press(name);
    await page.getByLabel("Password").waitFor();
    assert.ok(!(await page.locator("body").innerText()).includes("secret"));
  };

  await put("draft/secret", "", token);
  await edit("draft/secret");
  await paste("Value", "secret\r\n");
  await expireAt("Save");
  await logIn(page, "root");
  await save();
  assert.equal(await stored("draft/secret"), "secret\r\n");

  await beginKey("draft/new", "secret\n");
  await expireAt("Create key");
  await logIn(page, "root");
  await submit("Create key");
  assert.equal(await stored("draft/new"), "secret\n");

  await beginKey("draft/other", "secret");
  await expireAt("Create key");
  await logIn(page, "reader");
  await see("What reader may read");
  assert.equal(await page.locator("dialog, textarea").count(), 0);
});

test("a user searches and changes no more than the roles allow", async () => {
  await page.getByLabel("Kind of search").selectOption("value");
  await page.getByLabel("Search for a text").fill("e/k");
  await see(/^1 found in all/);
  assert.deepEqual(await page.locator(".side .tree a").allTextContents(), ["live/key"]);
  await visit(page, "keys/?folder");
  await see("You may not read all of these keys");
  await visit(page, "keys/live/?folder");
  await see("Watching.");
  assert.deepEqual(await page.locator(".detail fieldset button").allTextContents(), ["Export"]);
  await post("auth/role/grant", { name: "reader", perm: { permType: "READWRITE", key: base64("outside") } }, token);
  await visit(page, "keys/outside");
  await button("Edit").waitFor();
});
