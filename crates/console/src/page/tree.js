// The keys as a tree. The server lists one folder at a time and skips what is inside of others, so a tree of millions of keys
// opens as quickly as an empty one.

import { call } from "./api.js";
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
  const pending = h("li", {}, waiting());
  list.append(pending);
  try {
    const request = { prefix: toBase64(prefix), separator: toBase64(separator), start: toBase64(start), limit: ENTRIES_PER_CALL };
    const { entries = [], next } = await call("keys/folder", request, { signal });
    const shared = parentLength(prefix, separator);
    const items = entries.map(({ key, is_folder }) => {
      const whole = fromBase64(key);
      const name = printable(whole.subarray(shared)) || "(empty name)";
      return is_folder ? folder(whole, name, separator, signal) : leaf(whole, name);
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
    pending.replaceWith(...[...items, more, nothing].filter(Boolean));
    markCurrent(list);
  } catch (error) {
    if (!signal.aborted) replace(pending, alertBox(error.message));
  }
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
  return h("li", {}, button, inside);
}

const addressOf = (key) => `#/keys/${toAddress(key)}`;

export const keyLink = (key, name = printable(key)) => h("a", { class: "key", href: addressOf(key) }, h("bdi", {}, name));

const leaf = (key, name) => h("li", {}, keyLink(key, name));

/** Marks the key that is open. */
export function markCurrent(list) {
  for (const link of list.querySelectorAll("a")) {
    if (link.hash === location.hash) link.setAttribute("aria-current", "true");
    else link.removeAttribute("aria-current");
  }
}

/** Up and down go through everything that is visible, right and left open and close folders. */
function moveFocus(event) {
  const shown = [...event.currentTarget.querySelectorAll("button, a")].filter((item) => item.offsetParent);
  const position = shown.indexOf(document.activeElement);
  const expanded = document.activeElement.getAttribute("aria-expanded");
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step) shown[position + step]?.focus();
  else if ((event.key === "ArrowRight" && expanded === "false") || (event.key === "ArrowLeft" && expanded === "true"))
    document.activeElement.click();
  else return;
  event.preventDefault();
}
