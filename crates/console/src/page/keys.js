// The keys: a tree and a search on one side, the chosen key on the other.

import { call, readOwnRoles, session } from "./api.js";
import { openAction } from "./actions.js";
import {
  describeRange,
  empty,
  equal,
  everything,
  fromAddress,
  fromBase64,
  fromText,
  prefixEnd,
  toAddress,
  toBase64,
} from "./bytes.js";
import { alertBox, h, replace } from "./dom.js";
import { operands } from "./format.js";
import { showKey } from "./key.js";
import { keyLink, markCurrent, tree } from "./tree.js";

const SEARCH_DELAY_MILLISECONDS = 150;

export function showKeys(main, rest, signal) {
  const list = h("div", { class: "list" });
  const detail = h("section", { class: "detail", "aria-label": "Key" });
  const screen = h("div", { class: "keys" });
  const search = h("input", {
    id: "search",
    type: "search",
    placeholder: "Search by prefix",
    "aria-label": "Search by prefix",
    autocomplete: "off",
    autocapitalize: "none",
    spellcheck: "false",
  });
  const separator = h(
    "select",
    { "aria-label": "Folders end with" },
    ["/", ".", ":", "-"].map((text) => h("option", {}, text)),
  );
  const refresh = () =>
    showTree(list, search.value, fromText(separator.value), signal).catch((error) => replace(list, alertBox(error.message)));
  let timer;
  search.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(refresh, SEARCH_DELAY_MILLISECONDS);
  });
  separator.addEventListener("change", refresh);
  const open = (event) => {
    event.preventDefault();
    if (search.value) location.hash = `#/keys/${toAddress(fromText(search.value))}`;
  };

  const choose = (address) => {
    // Others may write the same key differently in a link.
    if (address !== "") history.replaceState(null, "", `#/keys/${toAddress(fromAddress(address))}`);
    screen.classList.toggle("chosen", address !== "");
    markCurrent(list);
    if (address === "") replace(detail, h("p", { class: "quiet" }, "Choose a key, or type its whole name and press Enter."));
    else showKey(detail, fromAddress(address), signal, refresh);
  };

  replace(
    screen,
    h(
      "div",
      { class: "side panel" },
      h("form", { class: "search", role: "search", onsubmit: open }, search, separator),
      list,
      h("div", { class: "buttons" }, h("button", { onclick: () => openAction(newKey(search.value, refresh)) }, "New key…")),
    ),
    detail,
  );
  replace(main, h("h1", { class: "unseen" }, "Keys"), screen);
  choose(rest);
  refresh();
  return choose;
}

/** Shows what begins with the searched text; without one, everything that the user may read. */
async function showTree(list, searched, separator, signal) {
  const ranges = searched || session.isRoot ? [] : await readableRanges(signal);
  if (searched || session.isRoot || ranges.some((range) => isEverything(range))) {
    return replace(list, tree(fromText(searched), separator, signal));
  }
  replace(
    list,
    h("p", { class: "quiet" }, ranges.length ? `What ${session.user} may read:` : `${session.user} may read no keys.`),
    ranges.map(({ key, range_end }) => {
      const [begin, end] = [fromBase64(key), fromBase64(range_end)];
      if (end.length === 0) return h("p", {}, keyLink(begin));
      if (!equal(end, prefixEnd(begin))) return h("p", { class: "key" }, describeRange(key, range_end));
      return [h("h2", { class: "key" }, describeRange(key, range_end)), tree(begin, separator, signal)];
    }),
  );
}

async function readableRanges(signal) {
  const names = await readOwnRoles(signal);
  const roles = await Promise.all(names.map((role) => call("auth/role/get", { role }, { signal })));
  return roles.flatMap(({ perm = [] }) => perm).filter(({ permType }) => permType !== "WRITE");
}

const isEverything = ({ key, range_end }) =>
  equal(fromBase64(range_end), everything) && [empty, everything].some((first) => equal(fromBase64(key), first));

const newKey = (prefix, created) => ({
  title: "Create key",
  text: "If the key exists already, nothing changes.",
  fields: [
    { name: "key", label: "Key", value: prefix },
    { name: "value", label: "Value", optional: true },
  ],
  command: ({ key, value }) => `put ${operands(key, value)}`,
  async run({ key, value }) {
    const name = toBase64(fromText(key));
    const { succeeded } = await call("kv/txn", {
      compare: [{ key: name, target: "CREATE", result: "EQUAL", create_revision: "0" }],
      success: [{ request_put: { key: name, value: toBase64(fromText(value)) } }],
    });
    if (!succeeded) throw new Error("This key exists already. Open it to change it.");
    location.hash = `#/keys/${toAddress(fromText(key))}`;
    created();
  },
});
