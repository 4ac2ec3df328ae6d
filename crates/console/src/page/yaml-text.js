// Writes maps and lists as YAML that every reader takes for the same data.

import { printableText, toBase64 } from "./bytes.js";

/** Two bytes of protobuf can become a long, indented line, so the text ends here. */
const LINES_MAX = 20_000;

const PLAIN = /^[a-z_/](?:[\w./@=+,()-]|[: ](?=[\w/(]))*$/i;
/** YAML 1.1 reads these as booleans, or as nothing. */
const KEYWORD = /^(?:y|n|yes|no|on|off|true|false|null)$/i;

/** @param {Map<unknown, unknown>} map its values are maps, lists, texts, numbers, booleans and bytes */
export function yamlText(map) {
  let text = "";
  let count = 0;
  for (const line of collection(map, "")) {
    if (count++ === LINES_MAX) return `${text}# The rest is not shown.\n`;
    text += `${line}\n`;
  }
  return text;
}

/**
 * @param {Map<unknown, unknown>} map
 * @param {string} indent
 * @param {string} firstIndent in a list, it has the dash
 * @returns {Generator<string>}
 */
function* collection(map, indent, firstIndent = indent) {
  let beginning = firstIndent;
  for (const [name, value] of map) {
    const label = `${beginning}${scalar(name)}:`;
    beginning = indent;
    if (!Array.isArray(value)) {
      yield* labelled(label, value, `${indent}  `);
      continue;
    }
    yield label;
    for (const item of value) {
      if (item instanceof Map && item.size > 0) yield* collection(item, `${indent}  `, `${indent}- `);
      else yield* labelled(`${indent}-`, item, `${indent}  `);
    }
  }
}

/**
 * @param {string} label
 * @param {unknown} value
 * @param {string} indent
 */
function* labelled(label, value, indent) {
  if (value instanceof Map) {
    yield value.size > 0 ? label : `${label} {}`;
    yield* collection(value, indent);
  } else if (typeof value === "string" && fitsBlock(value)) {
    yield `${label} ${value.endsWith("\n") ? "|" : "|-"}`;
    for (const line of value.replace(/\n$/, "").split("\n")) yield line && indent + line;
  } else {
    yield `${label} ${scalar(value)}`;
  }
}

/** @param {string} text */
const fitsBlock = (text) =>
  text.includes("\n") && /^\S/.test(text) && !text.endsWith("\n\n") && text.split(/[\n\t]/).every(isVisible);

/** @param {string} text */
const isVisible = (text) => printableText(text) === text && !/[\ufffe\uffff]/.test(text);

/** @param {unknown} value */
function scalar(value) {
  if (value instanceof Uint8Array) return `!!binary "${toBase64(value)}"`;
  if (typeof value !== "string") return String(value);
  if (PLAIN.test(value) && !KEYWORD.test(value)) return value;
  return JSON.stringify(value).replace(/[^ -~]/g, (character) =>
    isVisible(character) ? character : `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}
