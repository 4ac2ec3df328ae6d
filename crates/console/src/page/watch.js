// Follows the changes of keys while somebody looks at them.

import { UNREACHABLE, inPlainWords, send, session } from "./api.js";
import { pause, poll } from "./poll.js";

/** @typedef {{type?: string, kv: {key: string, value?: string, mod_revision: string, version?: string}}} Event */

/**
 * @typedef {object} Listener
 * @property {(events: Event[], hasGap: boolean) => void} changed is also called without events whenever a watch begins. `hasGap`
 * means that changes before these were left out.
 * @property {(reason: string) => void} failed the watch is tried again after a pause, unless it lacks a permission
 */

const RETRY_MILLISECONDS = 2000;
/** Each event brings its whole value. If more than this arrives in a second, the watch pauses and leaves changes out. */
const BYTES_PER_SECOND_MAX = 4_000_000;
const REDRAW_MILLISECONDS = 500;

/**
 * Watches until `signal`. A browser opens only six connections to a server, so a hidden tab ends its watch, and catches up later.
 * @param {{key: string, range_end?: string}} range
 * @param {AbortSignal} signal
 * @param {Listener} listener
 */
export function watch(range, signal, { changed, failed }) {
  /** The last revision that was reported; 0 begins with the present. */
  let revision = 0n;
  let hasGap = false;
  /** @type {string | null | undefined} the login that has expired, or lacks the permission */
  let deniedToken;
  const skip = () => ([revision, hasGap] = [0n, true]);

  const once = async (/** @type {AbortSignal} */ ended) => {
    const request = { create_request: { ...range, start_revision: String(revision && revision + 1n) } };
    for await (const line of lines(request, ended)) {
      if (line === null) return skip();
      const { result, error, message } = JSON.parse(line);
      if (Number(result?.compact_revision)) return skip();
      if (!result || result.canceled) throw new Error(result?.cancel_reason ?? error?.message ?? message);
      const { header, events = [] } = result;
      revision = BigInt(events.at(-1)?.kv.mod_revision ?? (revision || header.revision));
      changed(events, hasGap);
      hasGap = false;
    }
    throw new Error("The member ended the watch.");
  };
  poll(RETRY_MILLISECONDS, signal, async () => {
    if (deniedToken === session.token || document.hidden || (session.required && !session.user)) return;
    const ending = new AbortController();
    const end = () => ending.abort();
    signal.addEventListener("abort", end, { signal: ending.signal });
    document.addEventListener("visibilitychange", end, { signal: ending.signal });
    const { token } = session;
    try {
      await once(ending.signal);
    } catch (error) {
      if (ending.signal.aborted || !(error instanceof Error)) return;
      // A watch is refused without a code. `main.js` asks for a new login, when that interrupts nobody.
      if (/permission denied|invalid auth token/.test(error.message)) deniedToken = token;
      failed(error instanceof TypeError ? UNREACHABLE : inPlainWords(error.message));
    } finally {
      end();
    }
  });
}

/**
 * The messages of a watch, and null if they arrive too fast.
 * @param {object} request
 * @param {AbortSignal} signal
 */
async function* lines(request, signal) {
  // Without this header, a member that is cut off from the others would report no changes, and no error.
  /** @type {Response} */
  const response = await send("watch", request, { "grpc-metadata-hasleader": "true" }, signal);
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let [rest, bytes, since] = ["", 0, performance.now()];
  for (let part; (part = (await reader?.read())?.value) !== undefined;) {
    if (performance.now() - since > 1000) [bytes, since] = [0, performance.now()];
    bytes += part.length;
    if (Math.max(bytes, rest.length) > BYTES_PER_SECOND_MAX) yield null;
    const complete = part.split("\n");
    complete[0] = rest + complete[0];
    rest = complete.pop() ?? "";
    yield* complete.filter(Boolean);
  }
  if (rest) yield rest;
}

/**
 * Returns a function that runs `work` at once, or, if that has just run, once more after a pause. Slow work gets a longer one.
 * @param {AbortSignal} signal
 * @param {() => unknown} work
 */
export function throttled(signal, work) {
  let [isRunning, isWanted] = [false, false];
  return async () => {
    isWanted = true;
    if (isRunning) return;
    isRunning = true;
    while (isWanted && !signal.aborted) {
      isWanted = false;
      const began = performance.now();
      await work();
      await pause(Math.max(REDRAW_MILLISECONDS, performance.now() - began), signal);
    }
    isRunning = false;
  };
}
