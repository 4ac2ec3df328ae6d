// The health of the members, for all screens.

import { send, session } from "./api.js";
import { h, replace } from "./dom.js";
import { presentAndEnded } from "./findings.js";
import { follow } from "./follow.js";

/**
 * @typedef {{ severity?: string, cause: string, member_id?: string }} Finding
 * @typedef {{ members?: import("./reach.js").Member[], findings?: Finding[], ended_findings?: number } | null} Diagnosis
 */

const hasDiagnosis = () => session.isRoot && session.hasDiagnostics;

/**
 * Unlike `call`, this begins no login if the token has expired: somebody may be typing.
 * @param {AbortSignal} signal
 * @returns {Promise<Diagnosis>}
 */
export async function readDiagnosis(signal) {
  if (!hasDiagnosis()) return null;
  const request = { accept_recent: true, lists_each_member: true };
  const sent = send("diagnostics/examine", request, {}, AbortSignal.any([signal, AbortSignal.timeout(10_000)]));
  return sent.then((response) => (response.ok ? response.json() : null)).catch(() => null);
}

/** @type {(id: string, diagnosis: Diagnosis) => string | undefined} */
function problemOf(id, diagnosis) {
  const view = diagnosis?.members?.find(({ member_id }) => member_id === id);
  if (view?.unavailable && !view.has_no_diagnostics) return "no answer";
  if (view && !view.unavailable && !view.leader) return "no leader";

  // Notices have no severity. Incidents are over.
  const current = presentAndEnded(diagnosis)[0].filter(({ severity, cause }) => severity && !cause.startsWith("recent-"));
  return current.find(({ member_id }) => member_id === id)?.cause.replaceAll("-", " ");
}

/** @type {(id: string, role: string, wasAsked: boolean, diagnosis: Diagnosis) => Element} */
export function stateOf(id, role, wasAsked, diagnosis) {
  const problem = problemOf(id, diagnosis);
  if (problem) return h("span", { class: "state bad" }, `${role}, ${problem}`);
  if (!wasAsked) return h("span", { class: "state quiet" }, `${role}, not checked`);
  return h("span", { class: role === "leader" ? "state good" : "state" }, role);
}

/** @type {(element: Element, signal: AbortSignal) => void} */
export function showHealth(element, signal) {
  signal.addEventListener("abort", () => replace(element));
  if (!hasDiagnosis()) return;
  const { refresh } = follow(element, signal, async () => {
    const diagnosis = await readDiagnosis(signal);
    if (signal.aborted) return;
    const sick = diagnosis?.members?.filter(({ member_id }) => problemOf(member_id, diagnosis));
    const text = sick?.map(({ member_id, name }) => `${name}: ${problemOf(member_id, diagnosis)}`).join(", ") ?? "Health unknown";
    replace(element, h("span", { class: text ? "state bad" : "state good" }, text || "All members healthy"));
  });
  refresh();
}
