// Shows values (text, JSON, YAML, Kubernetes' objects, or bytes), and how two of them differ.

import { equal, startsWith, toText } from "./bytes.js";
import { differences } from "./diff.js";
import { h, replace, verbatim } from "./dom.js";
import { integer, size } from "./format.js";
import { kubernetesMagic, kubernetesObject } from "./protobuf.js";
import { concealed, hideSecret } from "./secrets.js";
import { highlight, looksLikeYaml } from "./syntax.js";
import { yamlText } from "./yaml-text.js";

/** More than this is only laid out if somebody asks for it. */
const CHARACTERS_SHOWN = 60_000;
const DUMPED_BYTES_MAX = 16_384;
/** Each level of JSON indents all lines inside it further, so deep nesting would take a lot of space. */
const INDENT_MAX = 2 * 64;
/** Longer texts are compared only up to here. */
const COMPARED_CHARACTERS_MAX = 500_000;
/** Each line of a comparison is an element of the page. */
const DIFFERENCE_LINES_MAX = 2000;
/** Lines of context around a change. */
const CONTEXT_LINES = 3;

/**
 * Says what a value is: `{ kind, text, source, isPartial, isCrLf }`. `text` is what to show and compare, `source` the text to edit, or
 * null if the value is no text. `isPartial` means that `text` may leave something out, `isCrLf` that all lines end with
 * CRLF, which `text` does not show. `isSecret` means that `text` hides something that it would show with `isRevealed`.
 */
export function decode(bytes, isRevealed = false) {
  if (bytes.length === 0) return { kind: "empty", text: "", source: "" };
  const object = startsWith(bytes, kubernetesMagic) && kubernetesObject(bytes);
  if (object) {
    const isSecret = !isRevealed && hideSecret(object);
    return { kind: "Kubernetes object", text: yamlText(object), source: null, isPartial: true, isSecret };
  }
  const source = toText(bytes);
  if (source === null || /[\u0000-\u0008\u000b\u000c\u000e-\u001f]/.test(source)) {
    return { kind: "binary", text: dump(bytes), source: null, isPartial: bytes.length > DUMPED_BYTES_MAX };
  }
  const json = indentJson(source);
  const parsed = !isRevealed && json?.includes('"Secret"') && JSON.parse(json);
  if (hideSecret(parsed)) return { kind: "JSON", text: visible(JSON.stringify(parsed, null, 2)), source, isSecret: true };
  const isCrLf = source.includes("\r\n") && !/(?<!\r)\n/.test(source);
  const lines = isCrLf ? source.replaceAll("\r\n", "\n") : source;
  const kind = json !== null ? "JSON" : looksLikeYaml(lines) ? "YAML" : "text";
  return { kind, text: visible(json ?? lines), source, isCrLf };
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

/** A value as it is shown. */
export function valueBlock(bytes, label) {
  const draw = ({ text, kind }) => textBlock(text || "(empty)", label, kind);
  const hidden = decode(bytes);
  return hidden.isSecret ? concealed((isRevealed) => draw(decode(bytes, isRevealed))) : draw(hidden);
}

/** A block of text that can be scrolled with the keyboard; a long one is cut until somebody asks for the rest. */
export function textBlock(text, label, kind = "text") {
  const language = kind === "Kubernetes object" ? "YAML" : kind;
  const block = h(
    "pre",
    { tabindex: 0, role: "region", "aria-label": label },
    highlight(text.slice(0, CHARACTERS_SHOWN), language),
  );
  if (text.length <= CHARACTERS_SHOWN) return block;
  const showAll = () => {
    replace(rest);
    replace(block, highlight(text, language));
  };
  const rest = h(
    "p",
    { class: "quiet" },
    `The first ${size(CHARACTERS_SHOWN)} of ${size(text.length)}. `,
    h("button", { type: "button", class: "plain", onclick: showAll }, "Show everything"),
  );
  return [block, rest];
}

const note = (text) => h("p", { class: "quiet" }, text);

export function differenceBlock(before, after, label) {
  if (equal(before, after)) return note("The values are the same.");
  const decodeBoth = (isRevealed) => [before, after].map((bytes) => decode(bytes, isRevealed));
  const hidden = decodeBoth(false);
  if (!hidden.some(({ isSecret }) => isSecret)) return comparison(hidden, label);
  return concealed((isRevealed) => comparison(decodeBoth(isRevealed), label));
}

function comparison(decoded, label) {
  const [old, now] = decoded.map(({ text }) => text.slice(0, COMPARED_CHARACTERS_MAX));
  const [wasCrLf, isCrLf] = decoded.map((value) => Boolean(value.isCrLf));
  const ends = wasCrLf !== isCrLf && note(`Only the ${isCrLf ? "second" : "first"} value ends its lines with CRLF.`);
  if (old === now && ends) return ends;
  if (old === now) return note("The values differ beyond what is shown: in a part that is left out, or in their formatting.");
  const lines = differences(old, now);
  const isNear = lines.map((_, index) =>
    lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some(({ kind }) => kind !== "same"),
  );
  const tags = { same: "span", removed: "del", added: "ins" };
  const signs = { same: " ", removed: "−", added: "+" };
  // Of the lines between two changes, the first stands for all.
  const relevant = [...lines.keys()].filter((index) => index === 0 || isNear[index] || isNear[index - 1]);
  const shown = relevant.slice(0, DIFFERENCE_LINES_MAX).map((index) => {
    const { kind, text } = lines[index];
    if (isNear[index]) return h(tags[kind], { class: "line" }, verbatim(`${signs[kind]} ${text}\n`));
    return h("span", { class: "line quiet" }, verbatim("…\n"));
  });
  const isShortened = decoded.some(({ text, isPartial }) => isPartial || text.length > COMPARED_CHARACTERS_MAX);
  return [
    note(label),
    h("pre", { tabindex: 0, role: "region", "aria-label": label }, shown),
    relevant.length > shown.length && note(`The first ${integer(shown.length)} of ${integer(relevant.length)} lines.`),
    ends,
    isShortened && note("The values may also differ in parts that are not shown."),
  ];
}
