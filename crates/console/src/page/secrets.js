// Keeps the content of Kubernetes' secrets off the screen until somebody asks for it.

import { h, replace } from "./dom.js";

const HIDDEN = "(hidden)";

/**
 * Replaces the values in a secret, and returns whether the object is one. `kubectl apply` repeats them in an annotation.
 * @param {any} object made of maps, or of plain objects
 */
export function hideSecret(object) {
  const inner = (/** @type {any} */ outer, /** @type {string} */ name) =>
    outer instanceof Map ? outer.get(name) : outer?.[name];
  if (inner(object, "kind") !== "Secret") return false;
  for (const part of [inner(object, "data"), inner(object, "stringData"), inner(inner(object, "metadata"), "annotations")]) {
    if (part instanceof Map) for (const name of part.keys()) part.set(name, HIDDEN);
    else if (part instanceof Object) for (const name of Object.keys(part)) part[name] = HIDDEN;
  }
  return true;
}

/**
 * Shows what `draw` returns, with a button that reveals secrets.
 * @param {(isRevealed: boolean) => unknown} draw
 */
export function concealed(draw) {
  const content = h("div", {}, draw(false));
  let isRevealed = false;
  const toggle = () => {
    isRevealed = !isRevealed;
    replace(content, draw(isRevealed));
    replace(button, isRevealed ? "Hide secrets" : "Show secrets");
  };
  const button = h("button", { type: "button", class: "plain", onclick: toggle }, "Show secrets");
  return h("div", {}, button, content);
}
