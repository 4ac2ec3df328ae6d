// The findings of the diagnosis: each with its cause, its steps, and commands to copy.

import { h } from "./dom.js";
import { kvorumctl } from "./format.js";

/** @typedef {{ severity?: string, cause?: string, summary?: string, advice?: string, member_id?: string }} Finding */

/** @type {Record<string, string[]>} */
const severities = { CRITICAL: ["bad", "Critical"], WARNING: ["warn", "Warning"], NOTICE: ["note", "Notice"] };

/** The number of a step in a finding's advice, unless it is inside of a command. */
const STEP = /(?:^| )\([1-9]\) (?=[^`]*(?:`[^`]*`[^`]*)*$)/;

/**
 * What is wrong now, and the problems that have ended.
 * @template T
 * @param {{ findings?: T[], ended_findings?: number } | null | undefined} diagnosis
 * @returns {[T[], T[]]}
 */
export function presentAndEnded(diagnosis) {
  const { findings = [], ended_findings = 0 } = diagnosis ?? {};
  const present = findings.length - ended_findings;
  return [findings.slice(0, present), findings.slice(present)];
}

/** @type {(findings: Finding[], nameOf: (id: string) => string) => Element | false} */
export function showFindings(findings, nameOf) {
  const items = findings.map(({ severity = "NOTICE", cause = "", summary = "", advice = "", member_id }) => {
    const [kind, word] = severities[severity];
    const whom = member_id && !summary.includes(nameOf(member_id)) && ` · ${nameOf(member_id)}`;
    const [opening, ...steps] = advice.split(STEP).map((text) => withCode(text, command));
    const list = steps.map((step) => h("li", {}, step));
    return h(
      "li",
      { class: `message ${kind}`, "data-cause": cause },
      h("b", {}, `${word}: ${cause}`, whom),
      h("p", {}, summary),
      h("div", { class: "advice" }, opening, list.length > 0 && h("ol", {}, list)),
    );
  });
  return items.length > 0 && h("ul", { class: "findings" }, items);
}

/**
 * Text with commands between backquotes.
 * @type {(text: string, show?: (command: string) => unknown) => unknown[]}
 */
export const withCode = (text, show = (part) => h("code", {}, part)) =>
  text.split("`").map((part, index) => (index % 2 === 1 ? show(part) : part));

/** @param {string} text */
function command(text) {
  const line = text.replace(/^kvorumctl(?= )(?!.* --endpoints)/, () => kvorumctl());
  const code = h("code", {}, line);
  const copy = () => {
    getSelection()?.selectAllChildren(code);
    // A page without TLS has no `navigator.clipboard`.
    button.textContent = document.execCommand("copy") ? "Copied" : "Press Ctrl+C";
  };
  const button = h("button", { class: "plain", onclick: copy }, "Copy");
  return [code, text.startsWith("kvorum") && button];
}
