// Builds the page. Nothing here or elsewhere parses HTML: keys and values only ever become text, and the browser refuses
// `innerHTML` on this page. Clients choose the names in many texts, so invisible characters are escaped in all of them.

import { printableText } from "./bytes.js";

const SVG = "http://www.w3.org/2000/svg";

/**
 * Makes an element: `h("a", { class: "key", href }, "text", child)`. Attributes that begin with "on" are event handlers;
 * those that are false, null or undefined are left out, as are such children.
 */
export const h = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);

/** The same for pictures. */
export const svg = (tag, attributes, ...children) => fill(document.createElementNS(SVG, tag), attributes, children);

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "value") element.value = value;
    else if (name === "title" && value) element.setAttribute(name, printableText(value));
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
  element.append(...present(children));
  return element;
}

const present = (children) =>
  children
    .flat(Infinity)
    .filter((child) => child != null && child !== false)
    .map((child) => (typeof child === "string" ? printableText(child) : child));

/** A child that is not escaped, for the lines of a value that `decode` has made safe. */
export const verbatim = (text) => document.createTextNode(text);

export function replace(element, ...children) {
  const restoreFocus = keepFocus(element);
  element.replaceChildren(...present(children));
  restoreFocus();
}

/**
 * Notes what has the keyboard focus inside of an element. If that disappears, the returned function gives focus and scroll
 * position to its successor of the same name, or else to the element.
 */
export function keepFocus(element) {
  const focused = document.activeElement;
  if (focused === element || !element.contains(focused)) return () => {};
  const nameOf = (one) => one.getAttribute("aria-label") ?? one.textContent;
  const namesakes = () => [...element.querySelectorAll(focused.tagName)].filter((one) => nameOf(one) === nameOf(focused));
  const index = namesakes().indexOf(focused);
  const left = focused.scrollLeft;
  return () => {
    if (document.activeElement !== document.body) return;
    const successor = namesakes()[index] ?? element;
    if (successor === element) element.tabIndex = -1;
    successor.focus({ preventScroll: true });
    successor.scrollTo({ left });
  };
}

/**
 * A table. Each column has a `title` and `cell(row)`, and `number: true` aligns it to the right. The caption is for screen
 * readers, since a heading stands above most tables. On a narrow screen, each row of a wide table becomes a list.
 */
export function table(caption, columns, rows) {
  const className = (column) => [column.number && "number", column.class].filter(Boolean).join(" ") || null;
  const isWide = columns.length > 3 || columns.some(({ title }) => title === "Actions");
  return h(
    "div",
    { class: "scroll", tabindex: 0, role: "region", "aria-label": caption },
    h(
      "table",
      { class: isWide && "wide" },
      h("caption", { class: "unseen" }, caption),
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          columns.map((column) => h("th", { scope: "col", class: className(column) }, column.title)),
        ),
      ),
      h(
        "tbody",
        {},
        rows.map((row) =>
          h(
            "tr",
            {},
            columns.map((column) => h("td", { class: className(column), "data-title": column.title }, column.cell(row))),
          ),
        ),
      ),
    ),
  );
}

export const panel = (title, ...content) => h("section", { class: "panel" }, h("h2", {}, title), content);

/** An error or another message that a screen reader reads out at once. */
export const alertBox = (text) => h("p", { class: "message bad", role: "alert" }, text);

export const errorBox = (error) => alertBox(error.message);

/** Shows that work is under way, but only if it takes long enough to notice. */
export const waiting = () => h("p", { class: "waiting", role: "status" }, "Loading…");

/** Whether a dialog or the editor is open. */
export const isTyping = () => document.querySelector("dialog[open], .editor") !== null;
