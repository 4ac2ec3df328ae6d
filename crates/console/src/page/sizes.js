// How many keys a folder has, and which of its entries take the space. Only a value tells its size, so the browser reads the keys.

import { read } from "./api.js";
import { fromBase64, printable } from "./bytes.js";
import { errorBox, h, panel, replace, table } from "./dom.js";
import { follow, onRequest, storeRevision, successive } from "./follow.js";
import { integer, keyCount, size } from "./format.js";
import { rangeOf, scan } from "./scan.js";
import { folderAddress, keyLink } from "./tree.js";

/** @typedef {{name: string, key: Uint8Array, isFolder: boolean, keys: number, bytes: number}} Entry `name` is for comparing */

const ENTRIES_SHOWN = 20;

/**
 * @param {Uint8Array} prefix
 * @param {string} separator one ASCII character
 * @param {AbortSignal} signal
 */
export function sizePanel(prefix, separator, signal) {
  const total = h("p", {});
  const count = async () => {
    const reply = await read("kv/range", { ...rangeOf(prefix), count_only: true }, { signal });
    replace(total, keyCount(reply.count));
  };
  const { notice, refresh } = follow(total, signal, count, { version: () => storeRevision(signal) });
  refresh();

  const results = h("div", {});
  const next = successive(signal);
  /** @param {AbortSignal} reading */
  const draw = (reading) => largestEntries(prefix, separator, reading);
  const button = h("button", { onclick: () => replace(results, onRequest(next(), draw)) }, "Show what takes the space");
  return panel("Size", notice, total, h("div", { class: "buttons" }, button), results);
}

/**
 * @param {Uint8Array} prefix
 * @param {string} separator
 * @param {AbortSignal} signal
 */
function largestEntries(prefix, separator, signal) {
  const [status, list] = [h("p", { class: "quiet" }), h("div", {})];
  let isStopped = false;
  const stop = h("button", { class: "plain", onclick: () => (isStopped = true) }, "Stop");
  const sum = { keys: 0, bytes: 0 };
  /** @type {{title: string, class?: string, number?: boolean, cell: (entry: Entry) => unknown}[]} */
  const columns = [
    {
      title: "Name",
      class: "key",
      cell: ({ key, isFolder }) => (isFolder ? h("a", { href: folderAddress(key) }, h("bdi", {}, printable(key))) : keyLink(key)),
    },
    { title: "Keys", number: true, cell: ({ keys }) => integer(keys) },
    { title: "Size", number: true, cell: ({ bytes }) => size(bytes) },
    { title: "Share", number: true, cell: ({ bytes }) => `${integer((100 * bytes) / sum.bytes)} %` },
  ];

  const measure = async () => {
    /** @type {Entry[]} */
    let largest = [];
    /** @type {Entry | undefined} the keys are in order, so only this entry can grow */
    let last;
    for await (const { kvs, more } of scan(rangeOf(prefix), { withValues: true, isSnapshot: false, signal })) {
      for (const kv of kvs) {
        const whole = atob(kv.key);
        const end = whole.indexOf(separator, prefix.length) + 1;
        const name = whole.slice(0, end || undefined);
        if (last?.name !== name) last = { name, key: fromBase64(btoa(name)), isFolder: end > 0, keys: 0, bytes: 0 };
        if (!largest.includes(last)) largest.push(last);
        for (const counts of [last, sum]) {
          counts.keys++;
          counts.bytes += whole.length + atob(kv.value ?? "").length;
        }
      }

      largest = largest.sort((a, b) => b.bytes - a.bytes).slice(0, ENTRIES_SHOWN);
      replace(list, largest.length > 0 && table("Largest entries", columns, largest));
      const text = `${size(sum.bytes)} in ${more ? "the first " : ""}${keyCount(sum.keys)}, without older revisions. `;
      replace(status, text);
      if (isStopped) return;
    }
  };
  measure()
    .catch((error) => signal.aborted || list.append(errorBox(error)))
    .finally(() => stop.remove());
  return h("div", { class: "sizes" }, status, stop, list);
}
