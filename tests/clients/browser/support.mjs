// What the tests of the console share: the browser, and calls as another client. Their first arguments are the server's URL
// and a folder for pictures. With $LINK, the page comes from the `kvorumctl console` that printed it.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { join } from "node:path";

export const [, , server, pictures] = process.argv;
const require = createRequire(join(process.env.MODULES, "/"));
const { chromium } = require("playwright-core");
const { source: axe } = require("axe-core");

export const sizes = { wide: { width: 1440, height: 900 }, narrow: { width: 390, height: 844 } };
export const users = { root: "correct horse", reader: "battery staple" };

/** The time to live of a lease that must not expire, however slow the machine is: a week, in seconds. */
export const LASTING = "604800";

export const base64 = (text) => Buffer.from(text).toString("base64");

/** Calls the gateway directly, as another client. */
export async function post(path, request, token) {
  const headers = token ? { authorization: token } : {};
  const response = await fetch(`${server}/v3/${path}`, { method: "POST", headers, body: JSON.stringify(request) });
  const reply = await response.json();
  assert.equal(response.status, 200, `${path}: ${JSON.stringify(reply)}`);
  return reply;
}

export const put = (key, value, token) => post("kv/put", { key: base64(key), value: base64(value) }, token);
export const logInto = async (name) => (await post("auth/authenticate", { name, password: users[name] })).token;

export const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: ["--disable-background-networking", "--disable-component-update", "--disable-sync"],
});

/** Opens the console in a new session. Whatever the page reports as an error fails the test. */
export async function open({ size = "wide", colorScheme = "light" } = {}) {
  const context = await browser.newContext({ viewport: sizes[size], colorScheme });
  const page = await context.newPage();
  page.setDefaultTimeout(300_000);
  page.problems = [];
  page.on("pageerror", (error) => page.problems.push(String(error)));
  page.on("console", (line) => {
    // Refused calls are shown in the page; the browser logs them as well.
    if (line.type() === "error" && !line.text().includes("Failed to load resource")) page.problems.push(line.text());
  });
  /** How often the page asked before it discarded a draft, and the answer. */
  page.drafts = { asked: 0, discard: true };
  page.on("dialog", (dialog) => {
    if (dialog.type() !== "beforeunload" && dialog.message() !== "Discard what you typed?") {
      return page.problems.push(`a dialog: ${dialog.message()}`);
    }
    page.drafts.asked++;
    return page.drafts.discard ? dialog.accept() : dialog.dismiss();
  });
  const first = process.env.LINK ?? `${server}/console`;
  page.on("request", (request) => {
    if (!request.url().startsWith(new URL(first).origin)) page.problems.push(`a request to ${request.url()}`);
  });
  await page.goto(first);
  return page;
}

export async function logIn(page, name, password = users[name]) {
  await page.getByLabel("User").fill(name);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
}

export const visit = (page, address) => page.evaluate((hash) => (location.hash = hash), `#/${address}`);
export const address = (key) => `keys/${encodeURIComponent(key)}`;

/** Fails if axe finds a barrier, the page is wider than the screen, or it has reported a problem. */
export async function check(page, name) {
  // The page's policy forbids to add scripts; this runs it as the developer tools do.
  await page.evaluate(axe);
  const { violations } = await page.evaluate(() => globalThis.axe.run());
  const found = violations.map(({ id, nodes }) => `${id}: ${nodes.map((node) => node.html).join(", ")}`);
  assert.deepEqual(found, [], `accessibility of ${name}`);
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is too wide`);
  assert.deepEqual(page.problems, [], name);
}

export const picture = (page, name) => page.screenshot({ path: join(pictures, `${name}.png`) });
