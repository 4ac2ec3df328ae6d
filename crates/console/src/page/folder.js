// All keys with a prefix: their size, their changes as they happen, a search, export, import and deletion.

import { NAMES_SHOWN, nameList, openAction } from "./actions.js";
import { Code, NO_QUORUM, read, session } from "./api.js";
import { fromBase64, printable } from "./bytes.js";
import { transact } from "./change.js";
import { alertBox, h, keepFocus, panel, replace, table } from "./dom.js";
import { successive } from "./follow.js";
import { integer, keyCount, number, size } from "./format.js";
import { covers, overlaps, rights } from "./rights.js";
import { rangeOf } from "./scan.js";
import { searchResults } from "./search.js";
import { sizePanel } from "./sizes.js";
import { exportKeys, planImport } from "./transfer.js";
import { backLink, keyLink } from "./tree.js";
import { throttled, watch } from "./watch.js";

/** @typedef {import("./transfer.js").Report} Report */

const NOT_READABLE = "You may not read all of these keys. Choose a smaller folder.";
const CHANGES_SHOWN = 100;
/** A deletion is one step, during which the cluster applies no other write. */
const DELETED_KEYS_MAX = 100_000;

/**
 * Fills `detail`. Calls `changed` when keys appear or disappear.
 * @param {HTMLElement} detail
 * @param {Uint8Array} prefix
 * @param {string} separator
 * @param {AbortSignal} signal
 * @param {() => Promise<unknown>} changed
 */
export function showFolder(detail, prefix, separator, signal, changed) {
  const outcome = h("div", { class: "outcome", role: "status" });
  /** @type {Report} */
  const report = (text, isBad) => replace(outcome, text && h("p", { class: isBad ? "message bad" : "message" }, text));
  const buttons = h("fieldset", { class: "buttons" });
  const update = throttled(signal, changed);
  /** @param {() => Promise<any>} prepare returns the action to confirm, if there is one */
  const begin = async (prepare) => {
    report("");
    const restoreFocus = keepFocus(buttons);
    buttons.disabled = true;
    try {
      const action = await prepare().finally(() => {
        buttons.disabled = false;
        restoreFocus();
      });
      if (action && !signal.aborted)
        openAction({ ...action, run: (values, canceled) => action.run(values, canceled).finally(update) });
    } catch (/** @type {any} */ error) {
      report(error.code === Code.permissionDenied ? NOT_READABLE : error.message, true);
    }
  };
  const choose = () => {
    const [chosen] = file.files;
    // Otherwise the browser ignores it if the same file is chosen again.
    file.value = "";
    if (chosen) begin(() => planImport(chosen, prefix, signal, report));
  };
  const file = h("input", { type: "file", hidden: true, onchange: choose });
  const heading = h(
    "h2",
    { class: "key" },
    prefix.length ? ["Keys that begin with ", h("bdi", {}, printable(prefix))] : "All keys",
  );
  const range = rangeOf(prefix);
  replace(detail, backLink(), heading, buttons, outcome);
  if (session.isProvisional && !session.isRoot) return report(NO_QUORUM, true);
  const { readable, writable } = rights();
  if (!covers(readable, range)) return report(NOT_READABLE);
  replace(
    buttons,
    h("button", { onclick: () => begin(() => exportKeys(prefix, signal, report)) }, "Export"),
    overlaps(writable, range) && h("button", { onclick: () => file.click() }, "Import…"),
    prefix.length > 0 &&
      covers(writable, range) &&
      h("button", { class: "danger", onclick: () => begin(() => planDeletion(prefix, signal, report)) }, "Delete folder…"),
    file,
  );
  detail.append(sizePanel(prefix, separator, signal), search(prefix, signal), liveChanges(prefix, signal, update));
}

/**
 * Reads what is in a folder, and returns the action that deletes it unless a key was added or changed since.
 * @param {Uint8Array} prefix
 * @param {AbortSignal} signal
 * @param {Report} report
 */
async function planDeletion(prefix, signal, report) {
  const range = rangeOf(prefix);
  const { header, kvs = [], count = 0 } = await read("kv/range", { ...range, keys_only: true, limit: NAMES_SHOWN }, { signal });
  if (kvs.length === 0) return report("There are no keys to delete.");
  if (count > DELETED_KEYS_MAX) {
    throw new Error(
      `Deleting ${keyCount(count)} at once would stall the cluster. Take folders of at most ${keyCount(DELETED_KEYS_MAX)}.`,
    );
  }
  const names = kvs.map((/** @type {{key: string}} */ { key }) => fromBase64(key));
  return {
    title: "Delete folder",
    text: `Deletes ${keyCount(count)} in one step. If a key is added or changed before that, nothing is deleted.`,
    details: nameList("To delete", names, number(count)),
    confirm: printable(prefix),
    async run() {
      const { succeeded, responses } = await transact({
        compare: [{ ...range, target: "MOD", result: "LESS", mod_revision: String(BigInt(header.revision) + 1n) }],
        success: [{ request_delete_range: range }],
      });
      if (!succeeded) throw new Error("Not deleted: somebody added or changed a key after this preview. Cancel, and look again.");
      const deleted = number(responses[0].response_delete_range.deleted);
      report(
        `Deleted ${keyCount(deleted)}.${deleted < count ? ` ${integer(count - deleted)} had been deleted in the meantime.` : ""}`,
      );
    },
  };
}

/**
 * @param {Uint8Array} prefix
 * @param {AbortSignal} signal
 */
function search(prefix, signal) {
  const text = h("input", {
    type: "search",
    required: true,
    "aria-label": "Text in names or values",
    placeholder: "Text in names or values",
  });
  const results = h("div", {});
  const next = successive(signal);
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    replace(results, searchResults([rangeOf(prefix)], text.value, true, next()));
  };
  return panel("Find in these keys", h("form", { class: "search", onsubmit: submit }, text, h("button", {}, "Find")), results);
}

/**
 * @param {Uint8Array} prefix
 * @param {AbortSignal} signal
 * @param {() => void} keysChanged
 */
function liveChanges(prefix, signal, keysChanged) {
  /** @typedef {{key: Uint8Array, revision: string, what: string}} Row */
  /** @type {Row[]} */
  let rows = [];
  let hadGap = false;
  const [state, list] = [h("div", {}), h("div", {})];
  const columns = [
    { title: "Revision", cell: (/** @type {Row} */ row) => integer(row.revision) },
    { title: "Key", class: "key", cell: (/** @type {Row} */ row) => keyLink(row.key) },
    { title: "Change", cell: (/** @type {Row} */ row) => row.what },
  ];
  const draw = throttled(signal, () => paused.checked || replace(list, rows.length > 0 && table("Changes", columns, rows)));
  const paused = h("input", { type: "checkbox", onchange: draw });
  watch(rangeOf(prefix), signal, {
    changed(events, hasGap) {
      hadGap ||= hasGap;
      if (events.length === 0) {
        const gap = hadGap ? " Some were left out: they came too fast, or were compacted." : "";
        replace(state, h("p", { class: "quiet" }, `Watching. The last ${CHANGES_SHOWN} changes appear here.${gap}`));
      }
      const added = events.slice(-CHANGES_SHOWN).map(({ type, kv }) => ({
        key: fromBase64(kv.key),
        revision: kv.mod_revision,
        what:
          type === "DELETE" ? "deleted" : `${kv.version === "1" ? "created" : "changed"}, ${size(atob(kv.value ?? "").length)}`,
      }));
      rows = [...added.reverse(), ...rows].slice(0, CHANGES_SHOWN);
      if (added.length > 0) draw();
      if (hasGap || events.some(({ kv }) => number(kv.version) <= 1)) keysChanged();
    },
    failed: (reason) => replace(state, alertBox(`Changes are not shown: ${reason}`)),
  });
  return panel("Live changes", h("label", { class: "pause" }, paused, " Pause"), state, list);
}
