// A picture of who reaches whom and who follows whom, with the same in words beside it.

import { h, panel, svg } from "./dom.js";

/**
 * @typedef {{ member_id: string, failure?: string }} Contact
 * @typedef {{ member_id: string, name: string, is_learner?: boolean, unavailable?: string, has_no_diagnostics?: boolean,
 *   leader?: string, contacts?: Contact[] }} Member
 * @typedef {Member & { x: number, y: number }} Placed
 */

/** Half the size of a member's box. */
const [WIDE, HIGH] = [54, 19];
const NAME_CHARACTERS_MAX = 14;

/** @param {Member[]} members */
export function showReach(members) {
  if (members.length < 2) return null;
  const scale = Math.max(1, members.length / 5);
  const [across, down] = [125 * scale, members.length === 2 ? 0 : members.length === 3 ? 70 : 95 * scale];
  const placed = members.map((member, index) => {
    const angle = 2 * Math.PI * (index / members.length - (members.length === 2 ? 0.25 : 0));
    return { ...member, x: across * Math.sin(angle), y: -down * Math.cos(angle) };
  });
  const [left, top] = [across + WIDE + 2, down + HIGH + 2];
  const height = top + Math.max(...placed.map(({ y }) => y)) + HIGH + 2;
  const arrows = placed.map((from) => placed.map((to) => arrow(from, to)));
  const viewBox = `${-left} ${-top} ${2 * left} ${height}`;
  const picture = svg("svg", { viewBox, "aria-hidden": "true" }, arrows, placed.map(box));
  const legend = "An arrow is a connection that a member opens: green to its leader, red and dashed if it fails.";
  const lines = members.map((member) => h("li", {}, h("b", {}, h("bdi", {}, member.name)), ` ${describe(member, members)}`));
  const words = h("ul", {}, lines, h("li", { class: "quiet" }, legend));
  return panel("Who reaches whom", h("div", { class: "reach" }, picture, words));
}

/**
 * @param {Member} member
 * @returns {[string, string]} Its role in a word, and the class for that.
 */
function role({ member_id, unavailable, has_no_diagnostics, leader, is_learner }) {
  if (has_no_diagnostics) return ["no diagnostics", ""];
  if (unavailable) return ["no answer", "bad"];
  if (!leader) return ["no leader", "bad"];
  return leader === member_id ? ["leader", "good"] : [is_learner ? "learner" : "follower", ""];
}

/**
 * @param {Member} member
 * @param {Member[]} members
 */
function describe({ member_id, unavailable, has_no_diagnostics, leader, contacts = [] }, members) {
  /** @param {string} id */
  const nameOf = (id) => members.find((other) => other.member_id === id)?.name ?? "an unknown member";
  if (unavailable) return `${has_no_diagnostics ? "cannot tell" : "does not answer"}: ${unavailable}`;
  const place = !leader ? "has no leader" : leader === member_id ? "leads" : `follows ${nameOf(leader)}`;
  const failing = contacts.filter(({ failure }) => failure).map((to) => `cannot reach ${nameOf(to.member_id)} (${to.failure})`);
  return [place, ...(failing.length || !contacts.length ? failing : ["reaches all"])].join("; ");
}

/** @param {Placed} member */
function box(member) {
  const { x, y } = member;
  const [word, kind] = role(member);
  const letters = [...member.name];
  const name = letters.length > NAME_CHARACTERS_MAX ? `…${letters.slice(1 - NAME_CHARACTERS_MAX).join("")}` : member.name;
  return svg(
    "g",
    { class: `node ${kind}` },
    svg("rect", { x: x - WIDE, y: y - HIGH, width: 2 * WIDE, height: 2 * HIGH, rx: 6, class: member.unavailable && "dashed" }),
    svg("text", { x, y: y - 3, class: "name" }, name),
    svg("text", { x, y: y + 12 }, word),
  );
}

/**
 * @param {Placed} from
 * @param {Placed} to
 */
function arrow(from, to) {
  const contact = from.contacts?.find(({ member_id }) => member_id === to.member_id);
  if (!contact) return null;
  const [dx, dy] = [to.x - from.x, to.y - from.y];
  const length = Math.hypot(dx, dy);
  // From the edge of one box to that of the other, beside the opposite arrow.
  const start = length * Math.min((WIDE + 5) / Math.abs(dx), (HIGH + 5) / Math.abs(dy));
  const end = length - start;
  const kind = contact.failure ? "bad" : from.leader === to.member_id ? "good" : "";
  const transform = `translate(${from.x} ${from.y}) rotate(${(180 * Math.atan2(dy, dx)) / Math.PI}) translate(0 5)`;
  return svg(
    "g",
    { class: `arrow ${kind}`, transform },
    svg("path", { d: `M${start} 0H${end - 6}`, class: contact.failure && "dashed" }),
    svg("path", { d: `M${end} 0l-7 -3v6z` }),
  );
}
