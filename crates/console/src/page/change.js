// A change of a key that is only made if nobody else was faster. The request and the command for a terminal are made from the
// same description, so that they do the same.

import { CallError, Code, call } from "./api.js";
import { fromText, printableText, toBase64, toText } from "./bytes.js";
import { kvorumctl } from "./format.js";

/**
 * @typedef {object} Change
 * @property {Uint8Array} key
 * @property {string} revision at which the key must have been changed last; "0" if it must not exist
 * @property {Uint8Array | null} value null deletes the key. A key that exists keeps its lease.
 */

/** A command is made again at each keystroke, and nobody pastes a longer one. */
const COMMAND_VALUE_BYTES_MAX = 100_000;

/**
 * Makes all changes in one step and returns true, or makes none.
 * @param {Change[]} changes
 */
export async function apply(changes) {
  const { succeeded } = await transact({
    compare: changes.map(({ key, revision }) => ({ key: toBase64(key), target: "MOD", result: "EQUAL", mod_revision: revision })),
    success: changes.map(({ key, revision, value }) =>
      value
        ? { request_put: { key: toBase64(key), value: toBase64(value), ignore_lease: revision !== "0" } }
        : { request_delete_range: { key: toBase64(key) } },
    ),
  });
  return Boolean(succeeded);
}

/** A write that got no answer. */
export class UnknownOutcome extends Error {}

/**
 * Sends a transaction that writes.
 * @param {object} request
 */
export async function transact(request) {
  try {
    return await call("kv/txn", request, { seconds: 30 });
  } catch (error) {
    const open = [undefined, Code.canceled, Code.unknown, Code.deadlineExceeded, Code.internal, Code.unavailable];
    if (!(error instanceof CallError) || !open.includes(error.code)) throw error;
    throw new UnknownOutcome(`It is not known whether the change was made: ${error.message}`);
  }
}

/**
 * The line for a shell that does the same as `apply`, or null if it would be too long.
 * @param {Change} change
 */
export function script({ key, revision, value }) {
  if (value && value.length > COMMAND_VALUE_BYTES_MAX) return null;
  const name = literal(key);
  const request = value ? `put ${revision === "0" ? "" : "--ignore-lease "}-- ${name} ${literal(value)}` : `del -- ${name}`;
  return `printf '%s\\n' 'mod(${name}) = "${revision}"' '' '${request}' '' '' | ${kvorumctl()} txn`;
}

/** @type {Record<string, string>} */
const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t", '"': '\\"' };

/**
 * A string as `kvorumctl txn` reads it. It has nothing that a shell changes between single quotes (fish: two backslashes), or
 * that a browser changes when it is copied (no-break spaces).
 * @param {Uint8Array} bytes
 */
function literal(bytes) {
  const hex = (/** @type {number} */ byte) => `\\x${byte.toString(16).padStart(2, "0")}`;
  const escape = (/** @type {string} */ character) => {
    const isPlain = character === " " || (!/[\s'"\\]/.test(character) && printableText(character) === character);
    return isPlain ? character : (ESCAPES[character] ?? Array.from(fromText(character), hex).join(""));
  };
  const text = toText(bytes);
  const parts =
    text === null
      ? Array.from(bytes, (byte) => (byte < 128 ? escape(String.fromCharCode(byte)) : hex(byte)))
      : Array.from(text, escape);
  return `"${parts.join("")}"`;
}
