// What the screens with lists and actions have in common.

import { h, keepFocus, replace, waiting } from "./dom.js";
import { follow } from "./follow.js";

/** @typedef {Element | (Element | false | Element[])[]} Parts */

/**
 * Shows the elements that `read` returns, and follows the cluster. `read` gets the function that reads again.
 * @param {Element} main
 * @param {string} title
 * @param {AbortSignal} signal
 * @param {(refresh: () => Promise<void>) => Promise<Parts>} read
 * @param {import("./follow.js").Options} [options]
 */
export function refreshable(main, title, signal, read, options) {
  const content = h("div", {}, waiting());
  const { notice, refresh } = follow(content, signal, async () => redraw(content, await read(refresh)), options);
  replace(main, h("h1", { class: "unseen" }, title), notice, content);
  refresh();
}

/**
 * Keeps the parts that are equal, because new ones would end the selection of an ID or an address.
 * @type {(content: Element, parts: Parts) => void}
 */
function redraw(content, parts) {
  const restoreFocus = keepFocus(content);
  const wanted = [parts].flat(2).filter((part) => part !== false);
  for (const old of [...content.children].slice(wanted.length)) old.remove();
  for (const [index, part] of wanted.entries()) {
    const old = content.children[index];
    if (!old) content.append(part);
    else if (!old.isEqualNode(part)) old.replaceWith(part);
  }
  restoreFocus();
}

/**
 * Runs an action, then shows the new state.
 * @type {<T>(run: (values: T) => unknown, refresh: () => unknown) => (values: T) => Promise<void>}
 */
export const then = (run, refresh) => async (values) => {
  await run(values);
  await refresh();
};
