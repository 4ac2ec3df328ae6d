// The keys: a tree and a search on one side, the chosen key on the other.

import { session } from "./api.js";
import { openAction } from "./actions.js";
import { describeRange, equal, fromAddress, fromBase64, fromText, prefixEnd, toAddress } from "./bytes.js";
import { alertBox, h, replace } from "./dom.js";
import { creation } from "./editor.js";
import { showFolder } from "./folder.js";
import { follow, storeRevision, successive } from "./follow.js";
import { showKey } from "./key.js";
import { covers, overlaps, rights } from "./rights.js";
import { rangeOf } from "./scan.js";
import { searchResults } from "./search.js";
import { FOLDER, folderAddress, folderLink, isIncomplete, keyLink, markCurrent, tree, updateTree } from "./tree.js";

const SEARCH_DELAY_MILLISECONDS = 150;
const HINT = "Choose a key, or type its whole name and press Enter. ⋯ beside a folder shows its size, and more.";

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
  const refresh = () => {
    const listing = nextList();
    const content = h("div", {});
    all.href = folderAddress(fromText(prefix()));
    replace(all, prefix() ? "All with this prefix" : "All keys");
    search.placeholder = search.ariaLabel = mode.value === "prefix" ? "Search by prefix" : "Search for a text";
    try {
      const { readable, writable } = rights();
      all.hidden = !covers(readable, rangeOf(fromText(prefix())));
      create.hidden = writable.length === 0;
      if (prefix() !== search.value) return replace(list, searchResults(readable, search.value, mode.value === "value", listing));
      showTree(content, search.value, fromText(separator.value), readable, listing);
      const version = () => (isIncomplete(content) ? Date.now() : storeRevision(listing));
      const view = follow(content, listing, () => updateTree(content), { version });
      replace(list, view.notice, content);
      view.refresh();
    } catch (error) {
      replace(list, alertBox(error.message));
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
    // The tree reports its errors when it next follows the cluster.
    const changed = () => updateTree(list).catch(() => {});
    if (address === "") replace(detail, h("p", { class: "quiet" }, HINT));
    else if (suffix) showFolder(detail, key, separator.value, showing, changed);
    else showKey(detail, key, showing, changed);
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

/** Shows what begins with the searched text, as far as the user may read it. */
function showTree(list, searched, separator, readable, signal) {
  const wanted = rangeOf(fromText(searched));
  if (covers(readable, wanted)) return replace(list, tree(fromText(searched), separator, signal));
  const ranges = readable.filter((range) => overlaps([range], wanted));
  const nothing = `${session.user} may read no keys${searched && " with this prefix"}.`;
  replace(
    list,
    h("p", { class: "quiet" }, ranges.length ? `What ${session.user} may read:` : nothing),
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
