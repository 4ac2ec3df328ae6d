// A field for text that gives back exactly what was put into it. Browsers turn each CR and CRLF in a field into LF, so the
// ends of lines are kept beside it, and follow each edit.

import { h, replace } from "./dom.js";

/** For how many edits Undo brings back the ends of lines. */
const UNDONE_EDITS_MAX = 200;

/** @param {string} text */
const endsOf = (text) => [...(text.match(/\r\n?|\n/g) ?? [])];

/** @param {string} text */
const withLineFeeds = (text) => text.replace(/\r\n?/g, "\n");

/** @param {string} text */
const lineFeeds = (text) => text.split("\n").length - 1;

/** @param {string} text */
function fingerprint(text) {
  let hash = 0;
  for (let index = 0; index < text.length; index++) hash = (Math.imul(hash, 31) + text.charCodeAt(index)) | 0;
  return `${text.length} ${hash}`;
}

/**
 * Whether somebody has changed a field inside of an element.
 * @param {Element} element
 */
export const hasDraft = (element) => element.querySelector("[data-draft]") !== null;

/**
 * Asks if there is a draft. Everything that removes fields calls this first.
 * @param {Element} element
 */
export const mayDiscard = (element) => !hasDraft(element) || confirm("Discard what you typed?");

/**
 * Makes the field, and a note to show below it. `text` returns its content.
 * @param {object} attributes of the `textarea`
 * @param {string} initial
 */
export function exactField(attributes, initial) {
  /** @type {HTMLTextAreaElement} */
  const area = h("textarea", {
    spellcheck: "false",
    autocomplete: "off",
    autocapitalize: "none",
    autocorrect: "off",
    ...attributes,
  });
  const note = h("div", { class: "quiet" });
  let shown = (area.value = withLineFeeds(initial));
  /** One for each line feed in `shown`. */
  let ends = endsOf(initial);
  /** @type {Map<string, string[]>} */
  const earlier = new Map();
  /** @type {string | null} */
  let pasted = null;
  /** @type {{start: number, end: number, inserted: string | null} | null} */
  let announced = null;

  /**
   * Notes that the text from `start` to `end` was replaced by one with these ends of lines.
   * @param {number} start
   * @param {number} end
   * @param {string[]} added
   */
  const splice = (start, end, added) => {
    const [first, removed] = [lineFeeds(shown.slice(0, start)), lineFeeds(shown.slice(start, end))];
    if (removed > 0 || added.length > 0) ends = ends.slice(0, first).concat(added, ends.slice(first + removed));
  };
  const followEdit = () => {
    const now = area.value;
    const { start = Infinity, end = 0, inserted = null } = announced ?? {};
    if (inserted !== null && now === shown.slice(0, start) + withLineFeeds(inserted) + shown.slice(end)) {
      return splice(start, end, endsOf(inserted));
    }
    // Among equal lines, only the cursor tells which one was added or removed.
    const shorter = Math.min(shown.length, now.length);
    const latest = Math.min(shorter, start, area.selectionStart);
    let [before, after] = [0, 0];
    while (before < latest && shown[before] === now[before]) before++;
    while (before + after < shorter && shown.at(-1 - after) === now.at(-1 - after)) after++;
    const added = now.slice(before, now.length - after);
    if (inserted !== null && added === withLineFeeds(inserted)) return splice(before, shown.length - after, endsOf(inserted));
    splice(before, shown.length - after, Array(lineFeeds(added)).fill(usesCrLf() ? "\r\n" : "\n"));
  };
  const usesCrLf = () => ends.length > 0 && ends.every((end) => end === "\r\n");
  const useLineFeeds = () => {
    ends = ends.map(() => "\n");
    area.dispatchEvent(new InputEvent("input", { bubbles: true }));
    area.focus();
  };
  const explain = () =>
    replace(
      note,
      ends.some((end) => end !== "\n") && [
        usesCrLf() ? "Lines end with CRLF, also new ones. " : "Some lines end with CR or CRLF, which is kept. ",
        h("button", { type: "button", class: "plain", onclick: useLineFeeds }, "Use LF"),
      ],
    );

  area.addEventListener("paste", (event) => (pasted = event.clipboardData?.getData("text/plain") ?? null));
  area.addEventListener("drop", (event) => (pasted = event.dataTransfer?.getData("text/plain") ?? null));
  area.addEventListener("beforeinput", ({ inputType, data }) => {
    const inserted = inputType.startsWith("insertFrom") ? (pasted ?? data) : data;
    announced = { start: inputType === "insertFromDrop" ? Infinity : area.selectionStart, end: area.selectionEnd, inserted };
  });
  area.addEventListener("input", (event) => {
    const isUndo = event instanceof InputEvent && event.inputType.startsWith("history");
    const restored = isUndo && earlier.get(fingerprint(area.value));
    earlier.set(fingerprint(shown), ends);
    if (earlier.size > UNDONE_EDITS_MAX) earlier.delete([...earlier.keys()][0]);
    if (restored) ends = restored;
    else followEdit();
    [shown, announced] = [area.value, null];
    area.toggleAttribute("data-draft", text() !== initial);
    explain();
  });
  explain();
  const text = () => {
    let line = 0;
    return area.value.replace(/\n/g, () => ends[line++] ?? "\n");
  };
  return { area, note, text };
}

/**
 * A field for a key or prefix. Enter submits the form, and Shift+Enter breaks the line.
 * @param {string} id
 * @param {string} initial
 * @param {boolean} required
 */
export function keyField(id, initial, required) {
  const { area, text } = exactField({ id, rows: 1, required }, initial);
  const note = h("div", { role: "status" });
  const warn = () =>
    replace(
      note,
      /^\s|\s$|[^\S ]/.test(text()) &&
        h("p", { class: "message warn" }, "White space is part of it: ", h("code", {}, `"${text()}"`)),
    );
  area.addEventListener("input", warn);
  area.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    area.form?.requestSubmit();
  });
  warn();
  return { element: h("div", {}, area, note), text };
}
