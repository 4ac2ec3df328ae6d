// Shows values: text, JSON, Kubernetes' objects, or bytes.

import { startsWith, toText } from "./bytes.js";
import { h, replace, verbatim } from "./dom.js";
import { integer, size } from "./format.js";
import { kubernetesMagic, kubernetesText } from "./protobuf.js";

/** More than this is only laid out if somebody asks for it. */
const CHARACTERS_SHOWN = 60_000;
const DUMPED_BYTES_MAX = 16_384;
/** Each level of JSON indents all lines inside it further, so deep nesting would take a lot of space. */
const INDENT_MAX = 2 * 64;

/**
 * Says what a value is: `{ kind, text, source, isPartial }`. `text` is what to show and compare, `source` the text to edit, or
 * null if the value is no text. `isPartial` means that `text` may leave something out.
 */
export function decode(bytes) {
  if (bytes.length === 0) return { kind: "empty", text: "", source: "" };
  const object = startsWith(bytes, kubernetesMagic) && kubernetesText(bytes);
  if (object) return { kind: "Kubernetes object", text: visible(object), source: null, isPartial: true };
  const source = toText(bytes);
  if (source === null || /[\u0000-\u0008\u000b\u000c\u000e-\u001f]/.test(source)) {
    return { kind: "binary", text: dump(bytes), source: null, isPartial: bytes.length > DUMPED_BYTES_MAX };
  }
  const json = indentJson(source);
  return json === null ? { kind: "text", text: visible(source), source } : { kind: "JSON", text: visible(json), source };
}

/** Characters that change the order of others would let a value look like a different one. */
const visible = (text) =>
  text.replace(/[\r\u007f-\u009f\u202a-\u202e\u2066-\u2069]/g, (character) => `\\u{${character.charCodeAt(0).toString(16)}}`);

/** Lays out an object or list. Numbers stay as they are written: JavaScript would round long ones. */
function indentJson(text) {
  if (!/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let [result, indent] = ["", ""];
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g);
  for (const [index, token] of tokens.entries()) {
    if (indent.length > INDENT_MAX) return null;
    const isEmpty = "{[".includes(tokens[index - 1]) && "}]".includes(token);
    if (token === "}" || token === "]") {
      indent = indent.slice(2);
      result += isEmpty ? token : `\n${indent}${token}`;
    } else if (token === "{" || token === "[") {
      indent += "  ";
      result += "}]".includes(tokens[index + 1]) ? token : `${token}\n${indent}`;
    } else if (token === ",") {
      result += `,\n${indent}`;
    } else {
      result += token === ":" ? ": " : token;
    }
  }
  return result;
}

/** Offset, bytes and characters, sixteen to a line. */
function dump(bytes) {
  const lines = [];
  for (let start = 0; start < Math.min(bytes.length, DUMPED_BYTES_MAX); start += 16) {
    const part = Array.from(bytes.subarray(start, start + 16));
    const numbers = part
      .map((byte) => byte.toString(16).padStart(2, "0"))
      .join(" ")
      .padEnd(47);
    const characters = part.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    lines.push(`${start.toString(16).padStart(6, "0")}  ${numbers}  ${characters}`);
  }
  if (bytes.length > DUMPED_BYTES_MAX) lines.push(`… ${integer(bytes.length - DUMPED_BYTES_MAX)} more bytes`);
  return lines.join("\n");
}

/** A block of text that can be scrolled with the keyboard; a long one is cut until somebody asks for the rest. */
export function textBlock(text, label) {
  const block = h("pre", { tabindex: 0, role: "region", "aria-label": label }, verbatim(text.slice(0, CHARACTERS_SHOWN)));
  if (text.length <= CHARACTERS_SHOWN) return block;
  const showAll = () => {
    replace(rest);
    replace(block, verbatim(text));
  };
  const rest = h(
    "p",
    { class: "quiet" },
    `The first ${size(CHARACTERS_SHOWN)} of ${size(text.length)}. `,
    h("button", { class: "plain", onclick: showAll }, "Show everything"),
  );
  return [block, rest];
}
