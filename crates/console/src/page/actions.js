// Dialogs for everything that changes the cluster. Each shows the command of kvorumctl that does the same, if there is one, so
// that people can repeat it in a script.

import { printable, printableText } from "./bytes.js";
import { alertBox, h, keepFocus, replace, verbatim } from "./dom.js";
import { mayDiscard } from "./field.js";
import { integer, kvorumctl } from "./format.js";

export const NAMES_SHOWN = 1000;

/**
 * Opens a dialog and runs the action if somebody confirms it.
 * @param {object} action
 * @param {string} action.title also the text of its button
 * @param {string} action.text what will happen
 * @param {unknown} [action.details] a preview
 * @param {{name: string, label: string, type?: string, value?: string, optional?: boolean, options?: string[], field?: object}[]} [action.fields]
 * what to ask for; `field` is a control from field.js
 * @param {string} [action.confirm] for dangerous actions: the name that must be typed
 * @param {(values: object) => string | null} [action.command] the arguments of kvorumctl
 * @param {(values: object) => string | null} [action.script] instead of these, a whole line for a shell
 * @param {(values: object, closed: AbortSignal) => Promise<void>} action.run
 */
export function openAction({ title, text, details, fields = [], confirm, command, script, run }) {
  const problem = h("div", {});
  const shownCommand = commandBox();
  const closing = new AbortController();
  let isRunning = false;
  const button = h("button", { class: confirm ? "danger" : "primary", disabled: confirm !== undefined }, title);
  const refuseLines = (event) => {
    if (!/[\r\n]/.test(event.clipboardData.getData("text/plain").replace(/\r?\n$/, ""))) return;
    event.preventDefault();
    replace(problem, alertBox("Nothing was pasted: this field takes one line, and the text has several."));
  };
  const inputs = fields.map(({ name, label, type = "text", value = "", optional, options, field }) => {
    if (field) return [h("label", { for: `field-${name}` }, label), field.element];
    const attributes = { id: `field-${name}`, name, required: !optional, value, onpaste: refuseLines };
    const control = options
      ? h(
          "select",
          attributes,
          options.map((option) => h("option", { value: option }, option)),
        )
      : h("input", { ...attributes, type, autocomplete: type === "password" ? "new-password" : "off", autocapitalize: "none" });
    return [h("label", { for: `field-${name}` }, label), control];
  });
  const typed =
    confirm !== undefined && h("input", { id: "confirm", autocomplete: "off", autocapitalize: "none", spellcheck: "false" });
  const valueOf = ({ name, type, field }) => {
    const value = field ? field.text() : form.elements[name].value;
    // The gateway and kvorumctl read 1e3 and 010 differently.
    return type === "number" && value && Number.isSafeInteger(Number(value)) ? String(Number(value)) : value;
  };
  const values = () => Object.fromEntries(fields.map((field) => [field.name, valueOf(field)]));
  const refresh = () => {
    const words = command?.(values());
    shownCommand.show(words ? `${kvorumctl()} ${words}` : script?.(values()));
    button.disabled = isRunning || (typed && typed.value !== printableText(confirm));
  };
  const submit = async (event) => {
    event.preventDefault();
    if (button.disabled) return;
    button.disabled = isRunning = true;
    replace(problem);
    try {
      await run(values(), closing.signal);
      dialog.close();
    } catch (error) {
      replace(problem, alertBox(error.message));
      problem.scrollIntoView({ block: "nearest" });
      isRunning = false;
      refresh();
    }
  };
  const cancel = (event) => {
    event.preventDefault();
    if (mayDiscard(form)) dialog.close();
  };
  const form = h(
    "form",
    { onsubmit: submit, oninput: refresh },
    h("h2", { id: "action" }, title),
    h("p", {}, text),
    details,
    inputs,
    typed && [h("label", { for: "confirm" }, "To confirm, type ", h("code", {}, confirm)), typed],
    shownCommand.element,
    problem,
    h("div", { class: "buttons" }, h("button", { type: "button", onclick: cancel }, "Cancel"), button),
  );
  const restoreFocus = keepFocus(document.querySelector("main"));
  const onclose = () => {
    closing.abort();
    dialog.remove();
    restoreFocus();
  };
  // After a second Escape, a browser closes a dialog without the event "cancel".
  const onkeydown = (event) => event.key === "Escape" && !event.isComposing && cancel(event);
  const dialog = h("dialog", { "aria-labelledby": "action", oncancel: cancel, onkeydown, onclose }, form);
  document.body.append(dialog);
  refresh();
  dialog.showModal();
  (form.querySelector("input, select, textarea") ?? button).focus();
}

/** Shows a line for a shell, or nothing. */
export function commandBox() {
  const code = h("code", { tabindex: 0 });
  const element = h("p", { class: "command" }, h("span", { class: "quiet" }, "The same in a terminal"), code);
  const show = (line) => {
    element.hidden = !line;
    code.textContent = line ?? "";
  };
  return { element, show };
}

/** For a preview: the first of `count` keys that an action concerns. */
export function nameList(label, keys, count = keys.length) {
  const shown = keys.slice(0, NAMES_SHOWN);
  return (
    count > 0 && [
      h("h3", {}, count > shown.length ? `${label}: the first ${integer(shown.length)} of ${integer(count)}` : label),
      h("pre", { tabindex: 0, role: "region", "aria-label": label }, verbatim(shown.map(printable).join("\n"))),
    ]
  );
}

/** A button that opens such a dialog. */
export const actionButton = (action, label = action.title) =>
  h("button", { class: action.confirm === undefined ? null : "danger", onclick: () => openAction(action) }, `${label}…`);
