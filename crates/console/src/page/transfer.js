// Export and import of a prefix. The file has the form of `kvorumctl get --prefix -w json`: keys and values are in base64.

import { nameList } from "./actions.js";
import { call } from "./api.js";
import { equal, fromBase64, printable, startsWith, toBase64 } from "./bytes.js";
import { UnknownOutcome, apply } from "./change.js";
import { h } from "./dom.js";
import { integer, keyCount, number, size } from "./format.js";
import { VALUES_PER_CALL, portions, rangeOf, scan } from "./scan.js";

/** @typedef {import("./change.js").Change & {value: Uint8Array}} Put */
/** @typedef {(text: string, isBad?: boolean) => void} Report */

/** The browser holds the whole file in memory. */
const FILE_BYTES_MAX = 100_000_000;
const KEYS_MAX = 100_000;
const TOO_LARGE = `The console transfers at most ${keyCount(KEYS_MAX)} and ${size(FILE_BYTES_MAX)}. Take smaller folders, or use kvorumctl make-mirror.`;
/** A third of the default of `--max-request-bytes`. A larger key is written by itself. */
const WRITTEN_BYTES_PER_CALL = 500_000;

/**
 * Lets the browser save all keys with a prefix, as they were at one revision.
 * @param {Uint8Array} prefix
 * @param {AbortSignal} signal
 * @param {Report} report
 */
export async function exportKeys(prefix, signal, report) {
  const lines = [];
  let [bytes, revision] = [0, ""];
  for await (const page of scan(rangeOf(prefix), { withValues: true, isSnapshot: true, signal })) {
    const total = lines.length + page.count;
    for (const { key, value, lease } of page.kvs) {
      /** @type {string} */
      const line = `${lines.length ? "," : ""}\n${JSON.stringify({ key, value, lease })}`;
      lines.push(line);
      bytes += line.length;
    }
    if (total > KEYS_MAX || bytes > FILE_BYTES_MAX - 100) throw new Error(`Nothing was exported. ${TOO_LARGE}`);
    revision = page.revision;
    report(`Reading: ${integer(lines.length)} of ${keyCount(total)}…`);
  }
  const file = new Blob([`{"header":{"revision":${revision}},"kvs":[`, lines.join(""), "\n]}\n"], { type: "application/json" });
  const name = (printable(prefix).match(/\w+/g) ?? ["keys"]).join("-").slice(0, 100);
  const href = URL.createObjectURL(file);
  h("a", { href, download: `${name}-${revision}.json` }).click();
  signal.addEventListener("abort", () => URL.revokeObjectURL(href));
  report(`Exported ${keyCount(lines.length)} at revision ${integer(revision)}.`);
}

/**
 * @param {File} file
 * @param {Uint8Array} prefix
 */
async function readFile(file, prefix) {
  if (file.size > FILE_BYTES_MAX) throw new Error(TOO_LARGE);
  /** @type {{key: Uint8Array, value: Uint8Array, hasLease: boolean}[]} */
  let entries;
  try {
    entries = JSON.parse(await file.text()).kvs.map((/** @type {Record<string, unknown>} */ { key, value = "", lease }) => {
      if (typeof key !== "string" || typeof value !== "string" || key.trim() === "") throw new TypeError();
      return { key: fromBase64(key), value: fromBase64(value), hasLease: number(lease) !== 0 };
    });
  } catch {
    throw new Error(`${file.name} is no complete export. Choose a file from Export, or from kvorumctl get --prefix -w json.`);
  }
  if (entries.length > KEYS_MAX) throw new Error(TOO_LARGE);
  const seen = new Set();
  for (const { key } of entries) {
    if (!startsWith(key, prefix))
      throw new Error(`${printable(key)} is outside of this folder. Import the file into a folder above it.`);
    if (seen.size === seen.add(toBase64(key)).size) throw new Error(`${file.name} contains ${printable(key)} twice. Remove one.`);
  }
  return entries;
}

/**
 * Compares a file with the cluster, and returns the action that writes the differences.
 * @param {File} file
 * @param {Uint8Array} prefix
 * @param {AbortSignal} signal
 * @param {Report} report
 */
export async function planImport(file, prefix, signal, report) {
  const entries = await readFile(file, prefix);
  /** @type {Put[]} */
  const changes = [];
  const portion = portions(VALUES_PER_CALL);
  let [compared, leased, emptied] = [0, 0, 0];
  while (compared < entries.length) {
    report(`Comparing: ${integer(compared)} of ${keyCount(entries.length)}…`);
    const { responses } = await portion((count, bytesMax) => {
      const success = entries.slice(compared, compared + count).map(({ key }) => ({ request_range: { key: toBase64(key) } }));
      return call("kv/txn", { success }, { signal, bytesMax });
    });
    for (const { response_range } of responses) {
      const [{ key, value, hasLease }, stored] = [entries[compared++], response_range.kvs?.[0]];
      if (!stored || !equal(fromBase64(stored.value), value)) changes.push({ key, value, revision: stored?.mod_revision ?? "0" });
      if (!stored && hasLease) leased++;
      if (stored?.value && value.length === 0) emptied++;
    }
  }
  const unchanged = entries.length - changes.length;
  report(changes.length ? "" : `Nothing to import: the cluster has the file's ${keyCount(unchanged)} already.`);
  if (changes.length === 0) return null;
  const [created, overwritten] = [true, false].map((isNew) =>
    changes.filter(({ revision }) => (revision === "0") === isNew).map(({ key }) => key),
  );
  return {
    title: "Import keys",
    text: `Creates ${keyCount(created.length)}, overwrites ${integer(overwritten.length)}, and leaves ${integer(unchanged)} with the same value. Nothing is deleted.`,
    details: [
      nameList("To overwrite", overwritten),
      nameList("To create", created),
      emptied > 0 &&
        h("p", { class: "message warn" }, `This empties the value of ${keyCount(emptied)}. Was the file made with --keys-only?`),
      leased > 0 &&
        h("p", { class: "message warn" }, `Leases are not imported: ${keyCount(leased)} that had one will not expire.`),
    ],
    confirm: overwritten.length > 0 ? "overwrite" : undefined,
    run: writer(changes, report),
  };
}

/**
 * Returns a function that writes the changes in order. After a failure, another call continues with the rest.
 * @param {Put[]} changes
 * @param {Report} report
 */
function writer(changes, report) {
  const portion = portions(VALUES_PER_CALL);
  let [written, sent] = [0, 0];
  const writeSome = (/** @type {number} */ count) => {
    let bytes = 0;
    const batch = changes.slice(written, written + count).filter(({ key, value }, index) => {
      bytes += 2 * key.length + value.length;
      return index === 0 || bytes <= WRITTEN_BYTES_PER_CALL;
    });
    sent = batch.length;
    return apply(batch);
  };
  return async (/** @type {unknown} */ _values, /** @type {AbortSignal} */ canceled) => {
    try {
      while (written < changes.length) {
        if (canceled.aborted) throw new Error("It was canceled.");
        report(`Writing: ${integer(written)} of ${keyCount(changes.length)}…`);
        if (!(await portion(writeSome))) throw new Error(`Somebody changed one of the next ${keyCount(sent)} after the preview.`);
        written += sent;
      }
      report(`Imported ${keyCount(written)}.`);
    } catch (error) {
      const open = error instanceof UnknownOutcome ? `, and perhaps the next ${integer(sent)}` : "";
      const text =
        `The import stopped at ${printable(changes[written].key)}. Written: ${integer(written)} of ${keyCount(changes.length)}${open}. ` +
        `${error instanceof Error ? error.message.replace(/\.?$/, ".") : ""} Choose the file again to see and import what is left.`;
      report(text, true);
      throw new Error(text, { cause: error });
    }
  };
}
