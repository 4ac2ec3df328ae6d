// Watches in Chromium how two of three members lose their disks. The test that runs this script empties them when the
// key `watching` appears.
//
// usage: node outage.mjs http://127.0.0.1:2379 PICTURES

import assert from "node:assert/strict";
import { browser, check, open, picture, put, sizes } from "./support.mjs";

async function showsEachMembersVitals(page) {
  const legend = (title) => page.locator(".vitals .chart", { hasText: title }).locator(".legend");
  await legend("Memory").filter({ hasText: /(infra-\d [\d.]+ MB){3}/ }).waitFor();
  await legend("Processor").filter({ hasText: /(infra-\d [\d.]+ %){3}/ }).waitFor();
  await legend("Errors").filter({ hasText: /(infra-\d [\d.]+){3}/ }).waitFor();

  // The test reads at the first member only.
  await legend("p99").filter({ hasText: /infra-1 [\d.]+ .?sinfra-2 –/ }).waitFor();
}

async function keepsThePast(page) {
  const ends = await page.evaluate(async () => {
    const complete = (await import("/console/vitals.js")).remembering(30);
    const member = (member_id, ...ends) => ({
      member_id,
      intervals: ends.map((ended_milliseconds) => ({ ended_milliseconds, milliseconds: 10 })),
    });
    complete([member("asked", 10, 20), member("dead", 10, 20), member("restarted", 10, 20)]);
    const all = complete([member("asked", 21, 31, 41), member("dead"), member("restarted", 41)]);
    return all.map(({ intervals }) => intervals.map((one) => one.ended_milliseconds).join());
  });
  assert.deepEqual(ends, ["21,31,41", "20", "20,41"]);
}

async function leadsOutOfTheOutage(page) {
  const first = page.locator(".findings > .bad:first-child[data-cause=lost-majority]");
  await first.getByText("infra-2 and infra-3 is empty").waitFor();
  assert.equal(await first.locator("ol > li").count(), 2);
  assert.match(await page.locator(".verdict").textContent(), /1 of 3 members answer, and there is no leader/);
  assert.equal(await page.getByRole("cell", { name: "its data directory is empty" }).count(), 2);
  assert.equal(await page.locator(".reach .arrow.bad").count(), 2);
  assert.doesNotMatch(await page.locator(".reach").textContent(), /reaches all|stream/);

  await page.context().grantPermissions(["clipboard-read"]);
  await first.getByRole("button", { name: "Copy" }).click();
  assert.match(await page.evaluate(() => navigator.clipboard.readText()), /^kvorumutl recover --data-dir \/\S+data$/);
}

async function showsTheSurvivorsKeys(page) {
  await page.getByRole("link", { name: "Keys" }).click();
  await page.getByRole("link", { name: "watching" }).click();
  await page.locator(".detail .view").getByText("now").waitFor();
  await page.getByText("may be stale").waitFor();
  await page.getByRole("link", { name: "Now" }).click();
  await page.getByText("may be stale").waitFor({ state: "hidden" });
}

try {
  const page = await open();
  await showsEachMembersVitals(page);
  await keepsThePast(page);
  await put("watching", "now");
  await leadsOutOfTheOutage(page);
  await showsTheSurvivorsKeys(page);
  await page.reload();
  await leadsOutOfTheOutage(page);
  for (const [name, size] of Object.entries(sizes)) {
    await page.setViewportSize(size);
    await check(page, `an outage, ${name}`);
    await picture(page, `console-outage-${name}`);
  }
} finally {
  await browser.close();
}
