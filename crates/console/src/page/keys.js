// The keys: a tree and a search on one side, the chosen key on the other.

import { session } from "./api.js";
import { openAction } from "./actions.js";
import { describeRange, empty, equal, fromAddress, fromBase64, fromText, prefixEnd, toAddress } from "./bytes.js";
import { alertBox, h, replace } from "./dom.js";
import { creation } from "./editor.js";
import { showFolder } from "./folder.js";
import { showKey } from "./key.js";
import { covers, readRights } from "./rights.js";
import { rangeOf } from "./scan.js";
import { searchResults } from "./search.js";
import { FOLDER, folderAddress, folderLink, keyLink, markCurrent, tree, updateTree } from "./tree.js";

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
  const modes = { prefix: "Name begins with", name: "Name contains", value: "Name or value contains" };
  const mode = h(
    "select",
    { "aria-label": "Kind of search" },
    Object.entries(modes).map(([value, text]) => h("option", { value }, text)),
  );
  const prefix = () => (mode.value === "prefix" ? search.value : "");
  const all = h("a", { hidden: !session.isRoot });
  const create = h("button", { hidden: !session.isRoot, onclick: () => openAction(creation(prefix(), refresh)) }, "New key…");
  const [nextList, nextDetail] = [successive(signal), successive(signal)];
  const refresh = async () => {
    const listing = nextList();
    all.href = folderAddress(fromText(prefix()));
    replace(all, prefix() ? "All with this prefix" : "All keys");
    search.placeholder = search.ariaLabel = mode.value === "prefix" ? "Search by prefix" : "Search for a text";
    try {
      const { readable, writable } = await readRights(listing);
      all.hidden = !covers(readable, rangeOf(fromText(prefix())));
      create.hidden = writable.length === 0;
      if (prefix() === search.value) showTree(list, search.value, fromText(separator.value), readable, listing);
      else replace(list, searchResults(readable, search.value, mode.value === "value", listing));
    } catch (error) {
      if (!listing.aborted) replace(list, alertBox(error.message));
    }
  };
  mode.addEventListener("change", refresh);
  let timer;
  search.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(refresh, SEARCH_DELAY_MILLISECONDS);
  });
  separator.addEventListener("change", refresh);
  const open = (event) => {
    event.preventDefault();
    if (prefix()) location.hash = `#/keys/${toAddress(fromText(search.value))}`;
  };

  let chosen = null;
  const choose = (written) => {
    const suffix = written.endsWith(FOLDER) ? FOLDER : "";
    const key = fromAddress(written.slice(0, written.length - suffix.length));
    // Others may write the same key differently in a link.
    const address = toAddress(key) + suffix;
    if (address !== "") history.replaceState(null, "", `#/keys/${address}`);
    if (address === chosen) return;
    chosen = address;
    const showing = nextDetail();
    screen.classList.toggle("chosen", address !== "");
    markCurrent(list);
    if (address === "") replace(detail, h("p", { class: "quiet" }, "Choose a key, or type its whole name and press Enter."));
    else (suffix ? showFolder : showKey)(detail, key, showing, () => updateTree(list));
  };

  replace(
    screen,
    h(
      "div",
      { class: "side panel" },
      h("form", { class: "search", role: "search", onsubmit: open }, mode, separator, search),
      list,
      h("div", { class: "buttons" }, create, all),
    ),
    detail,
  );
  replace(main, h("h1", { class: "unseen" }, "Keys"), screen);
  choose(rest);
  refresh();
  return choose;
}

/** Returns a function that gives out signals. Each ends with the next one, or with `signal`. */
function successive(signal) {
  let last = new AbortController();
  signal.addEventListener("abort", () => last.abort());
  return () => {
    last.abort();
    last = new AbortController();
    if (signal.aborted) last.abort();
    return last.signal;
  };
}

/** Shows what begins with the searched text; without one, everything that the user may read. */
function showTree(list, searched, separator, ranges, signal) {
  if (searched || covers(ranges, rangeOf(empty))) {
    return replace(list, tree(fromText(searched), separator, signal));
  }
  replace(
    list,
    h("p", { class: "quiet" }, ranges.length ? `What ${session.user} may read:` : `${session.user} may read no keys.`),
    ranges.map(({ key, range_end }) => {
      const [begin, end] = [fromBase64(key), fromBase64(range_end)];
      if (end.length === 0) return h("p", {}, keyLink(begin));
      if (!equal(end, prefixEnd(begin))) return h("p", { class: "key" }, describeRange(key, range_end));
      return [
        h("div", { class: "row" }, h("h2", { class: "key" }, describeRange(key, range_end)), folderLink(begin)),
        tree(begin, separator, signal),
      ];
    }),
  );
}
