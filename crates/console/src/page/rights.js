// What the user's roles allow, so that the page offers nothing else. The cluster decides all the same.

import { NO_QUORUM, session } from "./api.js";
import { empty } from "./bytes.js";
import { rangeOf } from "./scan.js";

/** @typedef {import("./scan.js").Range} Range */

/** As a text with a character for each byte, this comes after every key. */
const END = "\u0100";

/**
 * The ranges that the user may read and write. Throws while they are not known.
 * @returns {{readable: Range[], writable: Range[]}}
 */
export function rights() {
  const all = rangeOf(empty);
  if (session.isRoot) return { readable: [all], writable: [all] };
  if (session.isProvisional) throw new Error(NO_QUORUM);
  /** @type {{permType?: string, key?: string, range_end?: string}[]} */
  const permissions = session.permissions;
  // The gateway leaves out the type READ.
  const without = (/** @type {string} */ excluded) =>
    permissions
      .filter(({ permType = "READ" }) => permType !== excluded)
      .map(({ key = all.key, range_end }) => ({ key, range_end }));
  return { readable: without("WRITE"), writable: without("READ") };
}

/** @param {Range} range */
function bounds({ key, range_end = "" }) {
  const begin = atob(key);
  const end = atob(range_end);
  return { begin, end: end === "\0" ? END : end || `${begin}\0` };
}

/**
 * Whether some ranges together contain another one.
 * @param {Range[]} ranges
 * @param {Range} range
 */
export function covers(ranges, range) {
  const wanted = bounds(range);
  let reached = wanted.begin;
  for (const { begin, end } of ranges.map(bounds).sort((a, b) => (a.begin < b.begin ? -1 : 1))) {
    if (begin <= reached && reached < end) reached = end;
  }
  return reached >= wanted.end;
}

/**
 * Whether one of some ranges has a key in common with another one.
 * @param {Range[]} ranges
 * @param {Range} range
 */
export function overlaps(ranges, range) {
  const wanted = bounds(range);
  return ranges.map(bounds).some(({ begin, end }) => begin < wanted.end && wanted.begin < end);
}
