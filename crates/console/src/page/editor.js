// The forms that create, change, restore and delete one key.

import { commandBox } from "./actions.js";
import { call } from "./api.js";
import { fromBase64, fromText, printable, toAddress, toBase64 } from "./bytes.js";
import { apply, script } from "./change.js";
import { alertBox, errorBox, h, replace } from "./dom.js";
import { exactField, keyField, mayDiscard } from "./field.js";
import { integer, number } from "./format.js";
import { highlight, looksLikeJson, looksLikeYaml } from "./syntax.js";
import { decode, differenceBlock, valueBlock } from "./values.js";
import { yamlMistake } from "./yaml-check.js";

/** @typedef {{mod_revision: string, value: Uint8Array, lease?: string, isDeleted?: boolean}} Revision */

/** The colours are made again at each keystroke. */
const COLOURED_CHARACTERS_MAX = 20_000;

const CHANGED = "somebody changed this key in the meantime";

/**
 * What a value should be, by the name of its key.
 * @param {string} key
 */
const languageOf = (key) => (key.endsWith(".json") ? "JSON" : /\.ya?ml$/.test(key) ? "YAML" : null);

/** @param {string} text */
function jsonMistake(text) {
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return error instanceof Error ? error.message : "";
  }
}

/**
 * A field for a value, with colours and a warning about broken JSON or YAML.
 * @param {string} id
 * @param {string} initial
 * @param {() => string | null} expected "JSON" or "YAML" if it should be that, whatever it looks like
 */
function valueField(id, initial, expected) {
  const { area, note, text } = exactField({ id }, initial);
  const colours = h("pre", { "aria-hidden": "true" });
  const warning = h("div", { role: "status" });
  const check = () => {
    const typed = area.value;
    const language = expected() ?? (looksLikeJson(typed) ? "JSON" : looksLikeYaml(typed) ? "YAML" : undefined);
    const isColoured = typed.length <= COLOURED_CHARACTERS_MAX && language !== undefined;
    area.classList.toggle("coloured", isColoured);
    replace(colours, isColoured && highlight(`${typed}\n`, language));
    follow();
    const mistake = language && (language === "JSON" ? jsonMistake(typed) : yamlMistake(typed));
    const text = `This is not valid ${language}, but can be stored as it is. ${mistake}`;
    replace(warning, mistake && h("p", { class: "message warn" }, text));
  };
  const follow = () => (colours.scrollTop = area.scrollTop);
  area.addEventListener("input", check);
  area.addEventListener("scroll", follow);
  check();
  return { element: h("div", {}, h("div", { class: "code" }, colours, area), note, warning), text, area, check };
}

/**
 * A form for the value. It only overwrites the revision that it began with: if somebody else was faster, it shows what they
 * changed.
 * @param {Uint8Array} key
 * @param {Revision} opened
 * @param {() => void} close
 */
export function editor(key, opened, close) {
  const { source, kind } = decode(opened.value);
  const field = valueField("value", source ?? "", () => (kind === "JSON" || kind === "YAML" ? kind : languageOf(printable(key))));
  const hasLease = number(opened.lease) !== 0;
  const problem = h("div", {}, hasLease && h("p", { class: "quiet" }, "The key keeps its lease, and is deleted when that ends."));
  const command = commandBox();
  const button = h("button", { class: "primary" }, "Save");
  let revision = opened.mod_revision;
  const change = () => ({ key, revision, value: fromText(field.text()) });
  const showCommand = () => command.show(script(change()));

  const showConflict = async () => {
    const { kvs: [newer] = [] } = await call("kv/range", { key: toBase64(key) });
    const keep = () => {
      revision = newer?.mod_revision ?? "0";
      const text = newer ? `Save now replaces revision ${integer(revision)}.` : "Save now creates the key again.";
      const isLost = hasLease && number(newer?.lease) === 0;
      const loss = isLost && h("p", { class: "message warn" }, "The key is then without a lease, and will never expire.");
      replace(problem, h("p", { class: "message", role: "status" }, text), loss);
      showCommand();
    };
    replace(
      problem,
      newer
        ? [
            alertBox(`Not saved: ${CHANGED}, at revision ${integer(newer.mod_revision)}.`),
            differenceBlock(fromBase64(newer.value), change().value, "From their value to yours"),
          ]
        : alertBox("Not saved: somebody deleted this key in the meantime."),
      h("button", { type: "button", onclick: keep }, "Keep my text anyway"),
    );
  };
  const save = async (/** @type {Event} */ event) => {
    event.preventDefault();
    replace(problem);
    // What was typed while the request is under way would be lost.
    button.disabled = field.area.readOnly = true;
    try {
      if (await apply([change()])) {
        field.area.removeAttribute("data-draft");
        return close();
      }
      await showConflict();
    } catch (error) {
      replace(problem, errorBox(error));
    }
    button.disabled = field.area.readOnly = false;
  };
  const cancel = () => mayDiscard(field.element) && close();
  const shortcuts = (/** @type {KeyboardEvent} */ event) => {
    if (event.key === "Escape" && !event.isComposing) cancel();
    else if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) button.click();
  };
  showCommand();
  return h(
    "form",
    { class: "panel editor", onsubmit: save, oninput: showCommand, onkeydown: shortcuts },
    h("label", { for: "value" }, "Value"),
    field.element,
    problem,
    command.element,
    h("div", { class: "buttons" }, h("button", { type: "button", onclick: cancel }, "Cancel"), button),
  );
}

/**
 * @param {string} prefix
 * @param {() => void} done
 */
export function creation(prefix, done) {
  const key = keyField("field-key", prefix, true);
  const value = valueField("field-value", "", () => languageOf(key.text()));
  key.element.addEventListener("input", value.check);
  const change = () => ({ key: fromText(key.text()), revision: "0", value: fromText(value.text()) });
  return {
    title: "Create key",
    text: "If the key exists already, nothing changes.",
    fields: [
      { name: "key", label: "Key", field: key },
      { name: "value", label: "Value", field: value },
    ],
    script: () => script(change()),
    async run() {
      const created = change();
      if (!(await apply([created]))) throw new Error("This key exists already. Open it to change it.");
      location.hash = `#/keys/${toAddress(created.key)}`;
      done();
    },
  };
}

/**
 * @param {Uint8Array} key
 * @param {Revision} current
 * @param {Revision} old
 * @param {() => void} done
 */
export function restoration(key, current, old, done) {
  const change = { key, revision: current.isDeleted ? "0" : current.mod_revision, value: old.value };
  const lease = current.isDeleted
    ? number(old.lease) !== 0 && " The key gets no lease."
    : number(current.lease) !== 0 && " The key keeps its lease.";
  return {
    title: "Restore revision",
    text: `Writes the value of revision ${integer(old.mod_revision)} as a new revision of ${printable(key)}.${lease || ""}`,
    details: current.isDeleted
      ? valueBlock(old.value, "Restored value")
      : differenceBlock(current.value, old.value, "From the current value to the restored one"),
    script: () => script(change),
    async run() {
      if (!(await apply([change]))) throw new Error(`Not restored: ${CHANGED}. Cancel to see how.`);
      done();
    },
  };
}

/**
 * @param {Uint8Array} key
 * @param {Revision} current
 * @param {() => void} done
 */
export function deletion(key, { mod_revision }, done) {
  const change = { key, revision: mod_revision, value: null };
  return {
    title: "Delete key",
    text: `Deletes ${printable(key)}. Its value can be restored until its revisions are compacted.`,
    confirm: printable(key),
    script: () => script(change),
    async run() {
      if (!(await apply([change]))) throw new Error(`Not deleted: ${CHANGED}. Cancel to see how.`);
      done();
    },
  };
}
