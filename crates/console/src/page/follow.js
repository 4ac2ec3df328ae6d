// The rule for all views: a view follows the cluster, or says that it is out of date. `main.js` has their timer.

import { Code, read } from "./api.js";
import { h, replace } from "./dom.js";
import { clock } from "./format.js";
import { rights } from "./rights.js";

/**
 * @typedef {object} Options
 * @property {() => unknown} [version] for a view that may be expensive: cheaply tells the state of what it shows. The view is
 * read again only if that has changed.
 * @property {boolean} [isManual] after such a change, somebody must ask for the new state
 * @property {string} [refusal] what to say if the user may not see the view
 */

/** An expensive view rests this many times as long as it took to read, so it keeps a member busy for 5 % of the time at most. */
const REST_FACTOR = 20;
/** A view that rests, or waits for a reply, says from this age on that it may be out of date. */
const SILENT_MILLISECONDS_MAX = 15_000;

/** @type {Set<() => void>} */
const views = new Set();

export const updateViews = () => views.forEach((tick) => tick());

/**
 * Keeps `content` current by calling `update`, until `signal`. Returns the notice to show beside it, and `refresh`, which
 * updates it now.
 * @param {Element} content
 * @param {AbortSignal} signal
 * @param {() => unknown} update
 * @param {Options} options
 */
export function follow(content, signal, update, { version, isManual = false, refusal = "You may not see this." } = {}) {
  const notice = h("div", { role: "status" });
  /** @type {unknown} */
  let shownVersion;
  let currentAt = 0;
  let restsUntil = 0;
  let isRefused = false;

  /** @type {(message: Element | null) => void} */
  const say = (message) => {
    content.classList.toggle("outdated", message !== null);
    content.toggleAttribute("hidden", isRefused || (message !== null && !currentAt));
    if (notice.textContent !== (message?.textContent ?? "")) replace(notice, message);
  };
  /** @type {(error: Error & {code?: number}) => void} */
  const fail = (error) => {
    if (signal.aborted) return;
    isRefused = error.code === Code.permissionDenied;
    const age = currentAt > 0 && `Out of date since ${clock(currentAt)}. `;
    say(isRefused ? h("p", { class: "message" }, refusal, " ", again()) : h("p", { class: "message bad" }, age, error.message));
  };
  const isOld = () => currentAt > 0 && Date.now() - currentAt > SILENT_MILLISECONDS_MAX;
  const again = () => h("button", { class: "plain", onclick: refresh }, "Read again");
  const offerRefresh = () => {
    say(h("p", { class: "message warn" }, `This was current at ${clock(currentAt)}, and may be out of date. `, again()));
  };

  /** @param {boolean} isAsked */
  const step = async (isAsked) => {
    const found = await version?.();
    if (isAsked || !version || found !== shownVersion) {
      if (!isAsked && Date.now() < restsUntil) return isManual || isOld() ? offerRefresh() : undefined;
      const began = Date.now();
      await update();
      shownVersion = found;
      if (version) restsUntil = isManual ? Infinity : Date.now() + REST_FACTOR * (Date.now() - began);
    }
    currentAt = Date.now();
    isRefused = false;
    say(null);
  };

  // One read at a time, so that an older reply never replaces a newer one.
  let reading = Promise.resolve();
  let pending = 0;
  /** @param {boolean} isAsked */
  const enqueue = (isAsked) => {
    pending++;
    const attempt = reading.then(() => step(isAsked)).catch(fail);
    return (reading = attempt.finally(() => pending--));
  };
  const refresh = () => enqueue(true);

  const tick = () => {
    // Each refusal would be a line in the audit log. A change of the user's rights draws the whole screen again.
    if (isRefused) return;
    if (pending === 0) enqueue(false);
    else if (isOld() && !notice.hasChildNodes()) offerRefresh();
  };
  if (!signal.aborted) views.add(tick);
  signal.addEventListener("abort", () => views.delete(tick));
  return { notice, refresh };
}

/**
 * The version of the views that show many keys.
 * @param {AbortSignal} signal
 */
export async function storeRevision(signal) {
  const [range] = rights().readable;
  return range && (await read("kv/range", { key: range.key, count_only: true }, { signal })).header.revision;
}

/**
 * Shows what `draw` returns, which reads many keys and so is repeated only on request.
 * @param {AbortSignal} signal
 * @param {(signal: AbortSignal) => unknown} draw
 */
export function onRequest(signal, draw) {
  const content = h("div", {});
  const next = successive(signal);
  const options = { version: () => storeRevision(signal), isManual: true };
  const { notice, refresh } = follow(content, signal, () => replace(content, draw(next())), options);
  refresh();
  return h("div", {}, notice, content);
}

/**
 * Returns a function that gives out signals. Each ends with the next one, or with `signal`.
 * @param {AbortSignal} signal
 */
export function successive(signal) {
  let last = new AbortController();
  signal.addEventListener("abort", () => last.abort());
  return () => {
    last.abort();
    last = new AbortController();
    if (signal.aborted) last.abort();
    return last.signal;
  };
}
