// Finds a text anywhere in names or values. The server has no such call, so the browser reads the keys.

import { fromBase64 } from "./bytes.js";
import { errorBox, h, replace } from "./dom.js";
import { onRequest } from "./follow.js";
import { integer } from "./format.js";
import { scan } from "./scan.js";
import { keyLink, moveFocus } from "./tree.js";

/** At each of these limits, the search waits until somebody asks for more. */
const BYTES_MAX = 200_000_000;
const MATCHES_MAX = 200;

/** Also finds the text between bytes that are no UTF-8, as in Kubernetes' objects. */
const decoder = new TextDecoder();

/**
 * Makes an element that lists the keys that contain a text, in upper or lower case.
 * @param {import("./scan.js").Range[]} ranges they may overlap
 * @param {string} text
 * @param {boolean} withValues
 * @param {AbortSignal} signal
 */
export const searchResults = (ranges, text, withValues, signal) =>
  onRequest(signal, (reading) => search(ranges, text, withValues, reading));

/** @type {(ranges: import("./scan.js").Range[], text: string, withValues: boolean, signal: AbortSignal) => Element} */
function search(ranges, text, withValues, signal) {
  const list = h("ul", { class: "tree", onkeydown: moveFocus });
  const status = h("p", { class: "quiet", role: "status" });
  const next = h("div", {});
  // The lower case of a letter may depend on its neighbours.
  const wanted = text.toUpperCase();
  const contains = (/** @type {string | undefined} */ bytes) => decoder.decode(fromBase64(bytes)).toUpperCase().includes(wanted);
  const found = new Set();
  let [searched, isComplete] = [0, ranges.length === 0];
  /** @type {import("./scan.js").KeyValue[]} */
  let unsearched = [];

  const pages = (async function* () {
    for (const [index, range] of ranges.entries()) {
      for await (const { kvs, more } of scan(range, { withValues, isSnapshot: false, signal })) {
        isComplete = !more && index === ranges.length - 1;
        yield [...kvs];
      }
    }
  })();
  const proceed = async () => {
    let isStopped = false;
    replace(next, h("button", { class: "plain", onclick: () => (isStopped = true) }, "Stop"));
    const matchesMax = found.size + MATCHES_MAX;
    try {
      for (let bytes = 0; found.size < matchesMax; searched++) {
        while (unsearched.length === 0 && !isComplete && !isStopped && bytes < BYTES_MAX) {
          replace(status, `Searching… ${integer(searched)} keys so far.`);
          unsearched = (await pages.next()).value ?? [];
        }
        const { key, value = "" } = unsearched.shift() ?? {};
        if (key === undefined) break;
        bytes += key.length + value.length;
        if (found.has(key) || !(contains(key) || contains(value))) continue;
        found.add(key);
        list.append(h("li", {}, keyLink(fromBase64(key))));
      }
    } catch (error) {
      replace(status, `${integer(found.size)} found before the search failed.`);
      return replace(next, errorBox(error));
    }
    const hasMore = !isComplete || unsearched.length > 0;
    replace(status, `${integer(found.size)} found in ${hasMore ? "the first" : "all"} ${integer(searched)} keys.`);
    replace(next, hasMore && h("button", { class: "plain", onclick: proceed }, "Search further"));
  };
  proceed();
  return h("div", {}, list, status, next);
}
