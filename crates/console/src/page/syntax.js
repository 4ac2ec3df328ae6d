// Recognizes JSON and YAML, and colours them. The text itself is never changed.

import { h, verbatim } from "./dom.js";

/** Each token is an element of the page, so what follows stays plain. */
const COLOURED_CHARACTERS_MAX = 60_000;

/** The name of a group is the class of its token. Unclosed strings match too, so that no text is searched twice. */
const JSON_TOKEN =
  /(?<name>"(?:[^"\\\n]|\\.)*"(?=\s*:))|(?<string>"(?:[^"\\\n]|\\.)*"?)|(?<literal>-?\d[\d.eE+-]*|\b(?:true|false|null)\b)/g;

/** Indentation with the dashes of lists, a name, and the rest. */
const YAML_LINE = /^( *(?:- +)*)(?:("[^"]*"|'[^']*'|[^\s#"'[{](?:[^#]|(?<! )#)*?)(?=:(?:\s|$)))?(.*)$/s;
const YAML_TOKEN =
  /(?<comment>(?<!\S)#.*)|(?<string>(?<![^\s[{,])(?:"(?:[^"\\]|\\.)*"?|'[^']*'?))|(?<literal>(?<=^|^: |[[,] ?)(?:-?\d[\d.]*|true|false|null|~)(?=$|[,\]]| #))/g;

/** @param {string} text */
export const looksLikeJson = (text) => /^\s*(?:\{(?!\{(?!"))|\[\s*(?:[[{"'\d\]-]|true|false|null|$))/.test(text);

/**
 * Whether the first line that is no comment begins a document, a mapping or a list, and further lines follow.
 * @param {string} text
 */
export function looksLikeYaml(text) {
  const lines = text.slice(0, 10_000).split("\n");
  const first = lines.find((line) => !/^\s*(?:#|$)/.test(line)) ?? "";
  return lines.length > 1 && /^(?:---|%YAML|- |["']?[\w./-]+["']?:(?:\s|$))/.test(first);
}

/**
 * The text as children for an element.
 * @param {string} text
 * @param {string | undefined} language "JSON" or "YAML"; any other stays plain
 * @returns {Node[]}
 */
export function highlight(text, language) {
  if (language !== "JSON" && language !== "YAML") return [verbatim(text)];
  const start = text.slice(0, COLOURED_CHARACTERS_MAX);
  const parts = [...(language === "JSON" ? tokens(start, JSON_TOKEN) : yaml(start)), text.slice(start.length)];
  const fragment = document.createDocumentFragment();
  for (const part of parts) if (part !== "") fragment.append(part);
  fragment.normalize();
  return [fragment];
}

/**
 * @param {string} kind
 * @param {string} text
 * @returns {Node}
 */
const token = (kind, text) => h("span", { class: `token-${kind}` }, verbatim(text));

/**
 * @param {string} text
 * @param {RegExp} pattern
 */
function* tokens(text, pattern) {
  let end = 0;
  for (const match of text.matchAll(pattern)) {
    const [kind = ""] = Object.entries(match.groups ?? {}).find(([, found]) => found) ?? [];
    yield text.slice(end, match.index);
    yield token(kind, match[0]);
    end = match.index + match[0].length;
  }
  yield text.slice(end);
}

/** @param {string} text */
function* yaml(text) {
  // After `|` or `>`, the lines that are indented further than this are one string.
  let block = Infinity;
  for (const [index, line] of text.split("\n").entries()) {
    if (index > 0) yield "\n";
    if (line.search(/\S|$/) > block || line.trim() === "") {
      yield token("string", line);
      continue;
    }
    const [, indent = "", name = "", rest = ""] = YAML_LINE.exec(line) ?? [];
    block = /^(?:: +)?[|>][+\d-]*(?: +#.*| *)$/.test(rest) ? (name ? indent.length : line.search(/\S/)) : Infinity;
    yield indent;
    if (name) yield token("name", name);
    yield* tokens(rest, YAML_TOKEN);
  }
}
