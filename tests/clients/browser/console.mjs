// Uses the console as people do, in Chromium, and checks what they see. Makes the pictures of the documentation on the way.
//
// usage: node console.mjs http://127.0.0.1:2379 PICTURES     (a new cluster without data, and a folder)
//
// $CHROMIUM is the browser, and $MODULES the folder where npm installed `package.json`.

import assert from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";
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

// Data

/** A protobuf field that contains bytes; all of ours are short. */
const field = (number, content) =>
  Buffer.concat([Buffer.from([number * 8 + 2, Buffer.byteLength(content)]), Buffer.from(content)]);
const message = (...fields) => Buffer.concat(fields);

function pod(name) {
  const metadata = message(field(1, name), field(3, "default"), field(11, message(field(1, "app"), field(2, "web"))));
  const object = message(field(1, metadata), field(2, field(2, message(field(1, "nginx"), field(2, "nginx:1.27")))));
  return message(Buffer.from("k8s\0"), field(1, message(field(1, "v1"), field(2, "Pod"))), field(2, object));
}

const settings = (workers, level) =>
  JSON.stringify({ workers, log: { level, format: "json" }, regions: ["eu-1", "us-2"], id: 12345678901234567890n.toString() });

/** What somebody could write to attack whoever looks at it, or to break the page. */
const hostile = {
  "hostile/<img src=x onerror=attack()>": "<script>attack()</script><img src=x onerror=attack()>",
  "hostile/\u202Egnp.exe": "\u202Eabc\u2066",
  "hostile/\0\n\x1b[31m": "\0\x01\x02\x1b[2J",
  "hostile/שלום עולם": "مرحبا بالعالم",
  "hostile/javascript:attack()": "javascript:attack()",
  "hostile/__proto__": '{"__proto__":{"polluted":true},"constructor":1}',
  "hostile/deep": "[".repeat(50_000) + "]".repeat(50_000),
  "hostile/large": "x".repeat(1_400_000),
  "hostile/lines": "y\n".repeat(500_000),
  "hostile/k8s": Buffer.concat([Buffer.from("k8s\0"), Buffer.alloc(3000, 0x0a)]),
  "hostile/%2e%2e%2f?#": "address",
};

async function fill() {
  for (const [workers, level] of [
    [2, "info"],
    [4, "info"],
    [4, "debug"],
    [8, "warn"],
  ])
    await put("config/web", settings(workers, level));
  for (const name of ["web-1", "web-2", "worker-7"]) await put(`/registry/pods/default/${name}`, pod(name));
  for (let number = 1; number <= 250; number++) await put(`jobs/${String(number).padStart(4, "0")}`, `job ${number}`);
  for (const [key, value] of Object.entries(hostile)) await put(key, value);
  await post("lease/grant", { ID: "7587", TTL: LASTING });
  await post("kv/put", { key: base64("services/web/10.0.0.7"), value: base64("ready"), lease: "7587" });
  for (const [name, password] of Object.entries(users)) await post("auth/user/add", { name, password });
  for (const name of ["root", "jobs"]) await post("auth/role/add", { name });
  const perm = { permType: "READ", key: base64("jobs/"), range_end: base64("jobs0") };
  await post("auth/role/grant", { name: "jobs", perm });
  await post("auth/user/grant", { user: "root", role: "root" });
  await post("auth/user/grant", { user: "reader", role: "jobs" });
  await post("auth/enable", {});
}

/** Changes the replies to a call before the page gets them. */
const changeReplies = (page, path, change) =>
  page.route(`**/v3/${path}`, async (route) => {
    const json = await (await route.fetch()).json();
    change(json);
    await route.fulfill({ json });
  });

// What people do

async function logsIn() {
  const page = await open();
  await logIn(page, "root", "wrong");
  await page.getByText("Wrong user or password.").waitFor();
  await check(page, "login");
  await logIn(page, "root");
  await page.getByRole("region", { name: "Members" }).getByText("leader").waitFor();
  // The session lasts until the tab is closed, and no longer than the token.
  await page.reload();
  await page.getByRole("region", { name: "Members" }).getByText("leader").waitFor();
  await page.evaluate(() => sessionStorage.setItem("kvorum-token", "expired.1"));
  await visit(page, "members");
  await page.getByLabel("Password").waitFor();
  await page.context().close();
}

async function chartsMove(page) {
  const area = () => page.locator(".chart polygon").first().getAttribute("points");
  await page.getByRole("region", { name: "Members" }).focus();
  const before = await area();
  await page.waitForFunction((old) => document.querySelector(".chart polygon").getAttribute("points") !== old, before);
  assert.equal(await page.evaluate(() => document.activeElement.ariaLabel), "Members", "the focus after a refresh");
}

async function readsHistory(page) {
  await visit(page, address("config/web"));
  await page
    .getByRole("region", { name: /^Value at/ })
    .getByText('"level": "warn"')
    .waitFor();
  assert.equal(await page.locator(".revision").count(), 4);
  const third = page.locator(".revision").nth(2);
  const revision = (await third.locator("b").textContent()).replace(",", "");
  await page.getByLabel("Compare with").selectOption(revision);
  assert.deepEqual(await page.locator("del").allTextContents(), ['−   "workers": 4,\n', '−     "level": "info",\n']);
  assert.deepEqual(await page.locator("ins").allTextContents(), ['+   "workers": 8,\n', '+     "level": "warn",\n']);
  await visit(page, address("/registry/pods/default/web-1"));
  await page.getByText("nginx:1.27").waitFor();
  assert.match(await page.locator(".view pre").textContent(), /^ {2}containers:\n {2}- name: nginx\n {4}image: nginx:1.27\n/m);
}

/** The differences between any two texts of up to five lines must lead from one to the other. */
async function findsDifferences(page) {
  const wrong = await page.evaluate(async () => {
    const { differences } = await import("/console/diff.js");
    const texts = [""];
    for (const text of texts) if (text.length < 9) texts.push(...["a", "b"].map((line) => (text ? `${text}\n${line}` : line)));
    const without = (kind, lines) =>
      lines
        .filter((line) => line.kind !== kind)
        .map((line) => line.text)
        .join("\n");
    const isWrong = (before, after) => {
      const lines = differences(before, after);
      const changes = lines.filter(({ kind }) => kind !== "same").length;
      return without("added", lines) !== before || without("removed", lines) !== after || (changes === 0) !== (before === after);
    };
    return texts.flatMap((before) => texts.filter((after) => isWrong(before, after)).map((after) => [before, after]));
  });
  assert.deepEqual(wrong, []);
}

async function losesNoUpdate(page, token) {
  const value = async () =>
    Buffer.from((await post("kv/range", { key: base64("jobs/0001") }, token)).kvs[0].value, "base64").toString();
  await visit(page, address("jobs/0001"));
  await page.getByRole("button", { name: "Edit" }).click();
  await page.getByRole("textbox", { name: "Value" }).fill("mine");
  await put("jobs/0001", "theirs", token);
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText("Not saved: somebody changed this key").waitFor();
  assert.equal(await value(), "theirs");
  await check(page, "a conflict");
  await page.getByRole("button", { name: "Keep my text anyway" }).click();
  await page.getByRole("button", { name: "Save" }).click();
  await page
    .getByRole("region", { name: /^Value at/ })
    .getByText("mine")
    .waitFor();
  assert.equal(await value(), "mine");

  // A deletion needs the name, and is refused too if the key has changed.
  await page.getByRole("button", { name: "Delete…" }).click();
  const dialog = page.getByRole("dialog");
  assert.ok(await dialog.getByRole("button", { name: "Delete key" }).isDisabled());
  await dialog.getByLabel("To confirm").fill("jobs/0001");
  await check(page, "a dialog");
  await put("jobs/0001", "theirs again", token);
  await dialog.getByRole("button", { name: "Delete key" }).click();
  await dialog.getByText("Not deleted").waitFor();
  assert.equal(await value(), "theirs again");
  await dialog.getByRole("button", { name: "Cancel" }).click();

  // The history of a deleted key goes back to its earlier life.
  await post("kv/deleterange", { key: base64("jobs/0001") }, token);
  await visit(page, address("jobs/0001"));
  await page.getByText("This key was deleted").waitFor();
  assert.equal(await page.locator(".revision").first().locator(".quiet").textContent(), "deleted");
  await page.locator(".revision").nth(1).click();
  await page
    .getByRole("region", { name: /^Value at/ })
    .getByText("theirs again")
    .waitFor();
  await put("jobs/0001", "again", token);
}

async function survivesHostileData(page) {
  await visit(page, "keys");
  await page.getByRole("button", { name: "hostile/" }).click();
  for (const [key, value] of Object.entries(hostile)) {
    await visit(page, address(key));
    await page.locator(".facts").waitFor();
    const size = await page.locator(".facts div", { hasText: "Size" }).locator("dd").textContent();
    assert.ok(size.length > 0 && Buffer.byteLength(value) > 0, key);
    assert.equal(await page.locator(".detail img, .detail script").count(), 0, key);
    assert.deepEqual(page.problems, [], key);
  }
  assert.equal(await page.evaluate(() => ({}).polluted), undefined);
  assert.ok(!(await page.locator("body").textContent()).includes("\u202E"), "a character that reverses the text after it");
  await check(page, "hostile keys");
}

async function comparesLargeValues(page, token) {
  const cases = [
    ["binary", (end) => "\0".repeat(17_000) + end, "differ beyond what is shown"],
    ["lines", (line) => `${line}\n`.repeat(70_000), "The first 2,000 of 140,001 lines."],
    ["same", () => "same", "The values are the same."],
  ];
  for (const [name, value, expected] of cases) {
    for (const letter of "xy") await put(`hostile/two-${name}`, value(letter), token);
    await visit(page, address(`hostile/two-${name}`));
    await page.getByRole("heading", { name: `two-${name}` }).waitFor();
    await page.getByLabel("Compare with").selectOption({ index: 2 });
    await page.getByText(expected).waitFor();
  }
}

/** This would take minutes if the time grew with the square of the number of fields. */
async function readsRepeatedFields(page, token) {
  const type = field(1, message(field(1, "v1"), field(2, "Other")));
  // Field 2, of 2 ** 18 bytes.
  const object = message(Buffer.from([0x12, 0x80, 0x80, 0x10]), Buffer.alloc(2 ** 18, "4801", "hex"));
  await put("hostile/repeated", message(Buffer.from("k8s\0"), type, object), token);
  await visit(page, address("hostile/repeated"));
  await page.getByText("field 9: - 1 - 1").waitFor();
}

async function escapesNames(page) {
  const [name, shown] = ["a/\u202Egnp.exe", "a/\\u{202e}gnp.exe"];
  await changeReplies(page, "diagnostics/activity", ({ members }) => (members[0].keys = [{ name, microseconds: 1e12 }]));
  await changeReplies(page, "diagnostics/examine", (reply) => setFindings(reply, [{ summary: name, advice: name }]));
  await changeReplies(page, "auth/user/get", ({ roles }) => roles.push(name));
  for (const screen of ["now", "users"]) {
    await visit(page, screen);
    const cell = page.getByRole("cell", { name: screen === "now" ? shown : `jobs, ${shown}` });
    await cell.first().waitFor();
    assert.ok(!(await page.content()).includes("\u202E"), screen);
  }
  await page.unrouteAll({ behavior: "wait" });
}

async function opensWithTheLatestFacts(page) {
  const sentence = page.locator(".verdict");
  await changeReplies(page, "diagnostics/examine", (reply) => setFindings(reply, []));
  await visit(page, "now");
  await sentence.getByText("Nothing is wrong").waitFor();
  await changeReplies(page, "diagnostics/examine", (reply) => {
    setFindings(reply, []);
    reply.members[2].unavailable = "refused";
  });
  await changeReplies(page, "diagnostics/activity", ({ members }) => {
    members.find(({ member_name }) => member_name === "infra-3").unavailable = "refused";
    Object.assign(members[0], { db_size: "3000000", db_size_in_use: "1000000", db_size_quota: "2000000" });
    members[0].keys = [{ name: "spaced ", microseconds: 1e12 }];
  });
  await sentence.getByText("2 of 3 members answer").waitFor();
  assert.match(await sentence.textContent(), /^Something may be wrong/);
  assert.equal(await page.locator(".quota").first().textContent(), " 1.00 MB of 2.00 MB");
  await page.getByRole("cell", { name: "spaced\\x20" }).waitFor();
  await page.route("**/v3/diagnostics/activity", (route) => route.abort());
  await sentence.waitFor({ state: "hidden" });
  await page.unrouteAll({ behavior: "wait" });
  await visit(page, "users");
}

function setFindings(reply, findings, ended_findings = 0) {
  Object.assign(reply, { findings, ended_findings });
}

async function foldsEndedProblemsAway(page) {
  const finding = (cause) => ({ severity: "WARNING", cause, summary: `About ${cause}.`, advice: "A step." });
  await changeReplies(page, "diagnostics/examine", (reply) => setFindings(reply, ["slow-disk", "recent-crash"].map(finding), 1));
  await visit(page, "now");
  await page.getByText("About slow-disk.").waitFor();
  await page.getByText("One problem needs attention").waitFor();
  assert.equal(await page.getByText("About recent-crash.").isVisible(), false);
  await page.getByText("One problem has ended: recent-crash").click();
  await page.getByText("About recent-crash.").waitFor();
  await check(page, "ended problems");
  await page.unrouteAll({ behavior: "wait" });
}

async function showsHealthOnEveryScreen(page) {
  await changeReplies(page, "diagnostics/examine", (reply) => {
    reply.members[2].unavailable = "refused";
    const { member_id } = reply.members[1];
    setFindings(reply, [{ severity: "CRITICAL", cause: "damaged-database", summary: "", member_id }]);
  });
  for (const screen of ["keys", "leases", "users", "members"]) {
    await visit(page, screen);
    await page.locator("header").getByText("infra-2: damaged database, infra-3: no answer").waitFor();
  }
  await page.locator("tr", { hasText: "infra-3" }).getByText(/, no answer$/).waitFor();
  await page.locator("tr", { hasText: "infra-2" }).getByText(/, damaged database$/).waitFor();
  await page.unrouteAll({ behavior: "wait" });
}

async function showsTheArchive(page) {
  const archive = { summary: "Lag: 12 s." };
  await changeReplies(page, "diagnostics/report", ({ reports }) => reports && (reports[0].archive = archive));
  await visit(page, "now");
  await page.locator(".state.bad").getByText("Lag: 12 s.").waitFor();
  await page.unrouteAll({ behavior: "wait" });
  await visit(page, "users");
}

async function drawsWhoReachesWhom(page) {
  await changeReplies(page, "diagnostics/examine", ({ members }) => (members[0].contacts[1].failure = "<b>refused</b>"));
  await visit(page, "now");
  await page.getByText("cannot reach infra-3 (<b>refused</b>)").waitFor();
  const count = (part) => page.locator(`.reach ${part}`).count();
  assert.deepEqual([await count(".node"), await count(".arrow"), await count(".arrow.bad")], [3, 6, 1]);
  await page.unrouteAll({ behavior: "wait" });
}

async function createsKeyThatLooksLikeFlag(page, token) {
  const key = "--endpoints=evil:1";
  const command = () => page.locator("dialog[open] .command code").textContent();
  await visit(page, "keys");
  await page.getByRole("button", { name: "jobs/" }).waitFor();
  await page.getByRole("button", { name: "New key…" }).click();
  await page.getByRole("textbox", { name: "Key" }).fill(key);
  const request = `printf '%s\\n' 'mod("${key}") = "0"' '' 'put -- "${key}" ""' '' ''`;
  assert.equal(await command(), `${request} | KVORUMCTL_ENDPOINTS=${server} kvorumctl txn`);
  await page.getByRole("button", { name: "Create key" }).click();
  await page.getByRole("link", { name: key }).waitFor();
  await page.getByRole("button", { name: "Delete…" }).click();
  assert.ok((await command()).includes(`'del -- "${key}"'`));
  await page.keyboard.press("Escape");
  await post("kv/deleterange", { key: base64(key) }, token);
}

async function showsAuthors(page) {
  const change = { user: "ann", client: "10.0.0.7:4000", time: "2026-01-02T03:04:05Z" };
  await changeReplies(page, "keys/revisions", ({ revisions }) => revisions.forEach((revision) => (revision.change = change)));
  await visit(page, address("config/web"));
  await page.getByRole("heading", { name: "config/web" }).waitFor();
  const oldest = page.locator(".revision").last();
  for (const size of [sizes.narrow, sizes.wide]) {
    await page.setViewportSize(size);
    assert.match(await oldest.innerText(), / B\nann/);
    const { x, width } = await oldest.boundingBox();
    assert.ok(x + width <= size.width, "the oldest revision is out of view");
  }
  await page.unrouteAll({ behavior: "wait" });
}

async function warnsBeforeMemberChanges(page) {
  await changeReplies(page, "cluster/member/list", ({ members }) => members.push({ ID: "7", name: "new", isLearner: true }));
  await visit(page, "members");
  const press = (state, name) => page.locator("tr", { hasText: state }).getByRole("button", { name }).first().click();
  for (const [state, voters] of Object.entries({ follower: 2, learner: 3 })) {
    await press(state, "Remove…");
    await page.getByText(`${voters} voting members remain, of which 2 must run.`).waitFor();
    await page.keyboard.press("Escape");
  }
  await press("follower", "Change address…");
  assert.ok(await page.getByRole("dialog").getByRole("button", { name: "Change address" }).isDisabled());
  await page.keyboard.press("Escape");
  await page.unrouteAll({ behavior: "wait" });
}

async function opensWithoutLeader(page, token) {
  const diagnosis = page.locator(".scope + div .panel");
  await visit(page, "now");
  // Like a member without a leader, this lets a call wait unless it asks not to.
  await page.route("**/v3/auth/**", async (route) => {
    if (route.request().headers()["grpc-metadata-hasleader"] !== "true") return;
    await route.fulfill({ status: 503, json: { code: 14, message: "etcdserver: no leader" } });
  });
  await page.reload();
  await diagnosis.waitFor();
  await page.getByRole("button", { name: "Log out" }).click();
  await page.reload();
  await page.getByText("Logging in needs a leader").waitFor();
  // As if authentication were off: a page without a token gets the diagnosis.
  await page.route("**/v3/diagnostics/*", (route) =>
    route.continue({ headers: { ...route.request().headers(), authorization: token } }),
  );
  await page.reload();
  await diagnosis.waitFor();
  assert.deepEqual(page.problems, []);
}

async function readerSeesOnlyHisKeys() {
  const page = await open();
  const calls = [];
  page.on("response", (response) => calls.push([new URL(response.url()).pathname, response.status()]));
  await changeReplies(page, "maintenance/status", (reply) => (reply.errors = [`memberID:${reply.leader} alarm:NOSPACE`]));
  await logIn(page, "reader");
  await page.getByText("alarm NOSPACE").waitFor();
  await page.unrouteAll({ behavior: "wait" });
  await page.getByText("reader does not have it").waitFor();
  await visit(page, "keys");
  await page.getByRole("link", { name: "0001" }).waitFor();
  const names = await page.locator(".tree a, .tree .folder").allTextContents();
  assert.ok(names.length >= 200 && names.every((name) => /^\d{4}$/.test(name)), names.join());
  // So far he was refused nothing, because the console did not ask for more.
  assert.deepEqual(
    calls.filter(([, status]) => status !== 200),
    [],
  );
  await visit(page, address("config/web"));
  await page.getByText("You may not read this key").waitFor();
  await visit(page, address("jobs/0002"));
  await page.getByText("job 2").waitFor();
  assert.equal(await page.getByRole("button", { name: /^(Edit|Delete…|New key…)$/ }).count(), 0);
  for (const screen of ["now", "users", "members", "leases"]) {
    await visit(page, screen);
    await page.locator("main table, main .message").first().waitFor();
    await check(page, `${screen} for a reader`);
    assert.equal(await page.getByRole("button", { name: "Change password…" }).count(), 0);
  }
  assert.equal(await page.getByRole("button", { name: "Remove…" }).count(), 0);
  assert.ok(!calls.some(([path]) => path.endsWith("/alarm")), "asking for alarms writes to the log");
  await page.context().close();
}

/** Every screen, at both sizes, in light and dark. */
async function looksRight() {
  const screens = { now: "now", keys: address("config/web"), leases: "leases", users: "users", members: "members" };
  for (const size of Object.keys(sizes)) {
    for (const colorScheme of ["light", "dark"]) {
      const page = await open({ size, colorScheme });
      await logIn(page, "root");
      await page.locator(".chart").first().waitFor();
      for (const [name, hash] of Object.entries(screens)) {
        await visit(page, hash);
        await page.locator("main table, main .view pre").first().waitFor();
        if (name === "keys") {
          if (size === "wide") await page.getByRole("link", { name: "web" }).waitFor();
          await page.getByLabel("Compare with").selectOption({ index: 2 });
        }
        await check(page, `${name}, ${size}, ${colorScheme}`);
        await picture(page, `console-${name}-${size}-${colorScheme}`);
      }
      await page.context().close();
    }
  }
}

/** Replaces the picture of a key by one without the hostile keys, for the documentation. */
async function picturesOrdinaryKeys(token) {
  await post("kv/deleterange", { key: base64("hostile/"), range_end: base64("hostile0") }, token);
  const page = await open();
  await logIn(page, "root");
  await page.locator(".chart").first().waitFor();
  await visit(page, address("config/web"));
  await page.getByRole("link", { name: "web" }).waitFor();
  await page.getByLabel("Compare with").selectOption({ index: 2 });
  await page.getByText("Changes from revision").waitFor();
  await picture(page, "console-keys-wide-light");
  await page.context().close();
}

/** Something for the charts to show, until the returned function is called. */
function makeLoad(token) {
  let running = true;
  const client = async (number) => {
    for (let turn = 0; running; turn++) {
      await put(`jobs/${String(100 + ((turn * 7 + number) % 50)).padStart(4, "0")}`, `turn ${turn}`, token);
      await post("kv/range", { key: base64("/registry/pods/"), range_end: base64("/registry/pods0") }, token);
      await pause(20);
    }
  };
  const clients = [1, 2, 3].map(client);
  return async () => {
    running = false;
    await Promise.all(clients);
  };
}

try {
  await fill();
  const token = await logInto("root");
  const endLoad = makeLoad(token);
  try {
    await logsIn();
    const page = await open();
    await logIn(page, "root");
    await chartsMove(page);
    await readsHistory(page);
    await findsDifferences(page);
    await losesNoUpdate(page, token);
    await survivesHostileData(page);
    await comparesLargeValues(page, token);
    await readsRepeatedFields(page, token);
    await escapesNames(page);
    await opensWithTheLatestFacts(page);
    await foldsEndedProblemsAway(page);
    await showsHealthOnEveryScreen(page);
    await showsTheArchive(page);
    await drawsWhoReachesWhom(page);
    await createsKeyThatLooksLikeFlag(page, token);
    await showsAuthors(page);
    await warnsBeforeMemberChanges(page);
    await opensWithoutLeader(page, token);
    await page.context().close();
    await readerSeesOnlyHisKeys();
    await looksRight();
    await picturesOrdinaryKeys(token);
  } finally {
    await endLoad();
  }
} finally {
  await browser.close();
}
