// Dialogs for everything that changes the cluster. Each shows the command of kvorumctl that does the same, so that people
// can repeat it in a script.

import { printableText } from "./bytes.js";
import { alertBox, h, replace } from "./dom.js";

/**
 * Opens a dialog and runs the action if somebody confirms it.
 * @param {object} action
 * @param {string} action.title also the text of its button
 * @param {string} action.text what will happen
 * @param {{name: string, label: string, type?: string, value?: string, optional?: boolean, options?: string[]}[]} action.fields what to ask for
 * @param {string} action.confirm for dangerous actions: the name that must be typed
 * @param {(values: object) => string} action.command the command of kvorumctl
 * @param {(values: object) => Promise<void>} action.run
 */
export function openAction({ title, text, fields = [], confirm, command, run }) {
  const problem = h("div", {});
  const shownCommand = h("code", {});
  const button = h("button", { class: confirm ? "danger" : "primary", disabled: confirm !== undefined }, title);
  const inputs = fields.map(({ name, label, type = "text", value = "", optional, options }) => {
    const attributes = { id: `field-${name}`, name, required: !optional, value };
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
  const values = () => Object.fromEntries(fields.map(({ name }) => [name, form.elements[name].value]));
  const refresh = () => {
    shownCommand.textContent = `kvorumctl ${command(values())}`;
    if (typed) button.disabled = typed.value !== printableText(confirm);
  };
  const submit = async (event) => {
    event.preventDefault();
    button.disabled = true;
    replace(problem);
    try {
      await run(values());
      dialog.close();
    } catch (error) {
      replace(problem, alertBox(error.message));
      button.disabled = false;
    }
  };
  const form = h(
    "form",
    { onsubmit: submit, oninput: refresh },
    h("h2", { id: "action" }, title),
    h("p", {}, text),
    inputs,
    typed && [h("label", { for: "confirm" }, "To confirm, type ", h("code", {}, confirm)), typed],
    h("p", { class: "command" }, h("span", { class: "quiet" }, "The same in a terminal"), shownCommand),
    problem,
    h("div", { class: "buttons" }, h("button", { type: "button", onclick: () => dialog.close() }, "Cancel"), button),
  );
  const dialog = h("dialog", { "aria-labelledby": "action", onclose: () => dialog.remove() }, form);
  document.body.append(dialog);
  refresh();
  dialog.showModal();
  (form.querySelector("input, select") ?? button).focus();
}

/** A button that opens such a dialog. */
export const actionButton = (action, label = action.title) =>
  h("button", { class: action.confirm === undefined ? null : "danger", onclick: () => openAction(action) }, `${label}…`);
