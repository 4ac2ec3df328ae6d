// The keys as a tree. The server lists one folder at a time and skips what is inside of others, so a tree of millions of keys
// opens as quickly as an empty one.

import { read } from "./api.js";
import { empty, fromBase64, printable, toAddress, toBase64 } from "./bytes.js";
import { alertBox, h, replace, waiting } from "./dom.js";

const ENTRIES_PER_CALL = 200;

/** Makes an element that lists everything that begins with `prefix`. */
export function tree(prefix, separator, signal) {
  const list = h("ul", { class: "tree" });
  list.addEventListener("keydown", moveFocus);
  load(list, prefix, separator, signal);
  return list;
}

/** Adds entries to a list, from `start` on. */
async function load(list, prefix, separator, signal, start = empty) {
  const pending = h("li", { tabindex: -1 }, waiting());
  list.append(pending);
  // It takes the place of the button "More…".
  if (start !== empty) pending.focus();
  list.update = null;
  try {
    const items = await readItems(list, prefix, separator, signal, start);
    if (!pending.parentNode) return;
    const hasFocus = document.activeElement === pending;
    pending.replaceWith(...items);
    if (hasFocus) items[0]?.querySelector("a, button")?.focus();
    markCurrent(list);
    list.calls = start === empty ? 1 : list.calls + 1;
  } catch (error) {
    if (!signal.aborted) replace(pending, alertBox(error.message));
  }
  list.update = () => update(list, prefix, separator, signal);
}

/** Whether a folder is still being read, could not be read, or has missed an update. */
export const isIncomplete = (element) => element.querySelector(".waiting, [role=alert], [data-missed]:not([hidden])") !== null;

/** Adds and removes entries of the open folders. The others stay, with the focus and what is open inside of them. */
export const updateTree = (element) =>
  Promise.all([...element.querySelectorAll("ul:not([hidden])")].map((list) => list.update?.()));

async function update(list, prefix, separator, signal) {
  const started = list.update;
  const items = await readItems(list, prefix, separator, signal, empty);
  for (let calls = 1; calls < list.calls && items.at(-1).next; calls++) {
    items.push(...(await readItems(list, prefix, separator, signal, fromBase64(items.pop().next))));
  }
  if (list.toggleAttribute("data-missed", list.update !== started) || list.hidden) return;
  const kept = new Set(items);
  for (const old of [...list.children]) if (!kept.has(old)) old.remove();
  for (const [index, item] of items.entries()) if (list.children[index] !== item) list.insertBefore(item, list.children[index]);
  markCurrent(list);
}

async function readItems(list, prefix, separator, signal, start) {
  const request = { prefix: toBase64(prefix), separator: toBase64(separator), start: toBase64(start), limit: ENTRIES_PER_CALL };
  const { entries = [], next } = await read("keys/folder", request, { signal });
  const shared = parentLength(prefix, separator);
  const known = new Map([...list.children].map((item) => [item.entry, item]));
  const items = entries.map(({ key, is_folder }) => {
    const whole = fromBase64(key);
    const name = printable(whole.subarray(shared)) || "(empty name)";
    const entry = `${key} ${is_folder}`;
    return known.get(entry) ?? Object.assign(is_folder ? folder(whole, name, separator, signal) : leaf(whole, name), { entry });
  });
  const more =
    next &&
    h(
      "li",
      {},
      h(
        "button",
        {
          class: "plain",
          onclick: (event) => {
            event.target.closest("li").remove();
            load(list, prefix, separator, signal, fromBase64(next));
          },
        },
        "More…",
      ),
    );
  const nothing = items.length === 0 && !next && start === empty && h("li", { class: "quiet" }, "No keys");
  if (more) more.next = next;
  return [...items, more, nothing].filter(Boolean);
}

/** The length of the part of a prefix that names complete folders; entries are shown without it. */
function parentLength(prefix, separator) {
  const [text, end] = [prefix, separator].map((bytes) => String.fromCharCode(...bytes));
  const position = text.lastIndexOf(end);
  return position < 0 ? 0 : position + end.length;
}

function folder(prefix, name, separator, signal) {
  const inside = h("ul", { hidden: true });
  const toggle = () => {
    inside.hidden = !inside.hidden;
    button.setAttribute("aria-expanded", String(!inside.hidden));
    // Opening a folder again shows its keys of that moment.
    if (inside.hidden) replace(inside);
    else load(inside, prefix, separator, signal);
  };
  const button = h("button", { class: "folder", "aria-expanded": "false", onclick: toggle }, h("bdi", {}, name));
  // The way to the key that is open.
  if (location.hash.startsWith(addressOf(prefix))) toggle();
  return h("li", {}, h("div", { class: "row" }, button, folderLink(prefix)), inside);
}

const addressOf = (key) => `#/keys/${toAddress(key)}`;

/** After an address, this means all keys that begin with it. In a key, the question mark is escaped. */
export const FOLDER = "?folder";

export const folderAddress = (prefix) => addressOf(prefix) + FOLDER;

export const folderLink = (prefix) =>
  h(
    "a",
    {
      class: "tools",
      href: folderAddress(prefix),
      "aria-label": `Folder ${printable(prefix)}`,
      title: "Size, live changes, search, export, import, delete",
    },
    "⋯",
  );

export const backLink = () => h("a", { class: "back", href: "#/keys" }, "‹ Keys");

export const keyLink = (key, name = printable(key)) => h("a", { class: "key", href: addressOf(key) }, h("bdi", {}, name));

const leaf = (key, name) => h("li", {}, keyLink(key, name));

/** Marks the key that is open. */
export function markCurrent(list) {
  for (const link of list.querySelectorAll("a")) {
    if (link.hash === location.hash) link.setAttribute("aria-current", "true");
    else link.removeAttribute("aria-current");
  }
}

/** Arrows, Home and End go through everything that is visible, and open and close folders. Tab leaves the list. */
export function moveFocus(event) {
  const focused = document.activeElement;
  const row = focused.closest(".row");
  const all = [...event.currentTarget.querySelectorAll("button, a")];
  if (event.key === "Tab") {
    const skipped = all.filter((item) => item !== focused && !row?.contains(item));
    for (const item of skipped) item.tabIndex = -1;
    return setTimeout(() => skipped.forEach((item) => item.removeAttribute("tabindex")));
  }
  const shown = all.filter((item) => item.offsetParent && !item.matches(".tools"));
  const position = shown.indexOf(row?.firstChild ?? focused);
  const parent = focused.closest("li").parentNode.closest("li")?.querySelector(".folder");
  const targets = {
    ArrowDown: shown[position + 1],
    ArrowUp: shown[position - 1],
    Home: shown[0],
    End: shown.at(-1),
    ArrowLeft: parent,
  };
  if (event.key === { false: "ArrowRight", true: "ArrowLeft" }[focused.ariaExpanded]) focused.click();
  else if (event.key in targets) targets[event.key]?.focus();
  else return;
  event.preventDefault();
}
