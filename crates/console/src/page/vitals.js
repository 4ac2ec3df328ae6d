// The graphs with a line for each member, and the past of members that no longer answer.

import { chart } from "./chart.js";
import { h } from "./dom.js";
import { microseconds, number, rate, size } from "./format.js";

/**
 * @typedef {Record<string, string | number>} Interval
 * @typedef {{ member_id: string, intervals?: Interval[] }} Series
 */

const COLOURS = ["turn", "disk", "apply", "replication", "login", "reader", "confirmation"];

/** @param {number} value */
const percent = (value) => `${rate(value)} %`;

/** @type {[string, (value: number) => string, (interval: Interval) => number | null][]} */
const GRAPHS = [
  ["Request time, p99", microseconds, (one) => number(one.p99_microseconds) || null],
  ["Errors per second", rate, (one) => (1000 * number(one.failures)) / number(one.milliseconds)],
  ["Processor", percent, (one) => (one.resident_bytes ? number(one.processor_thousandths) / 10 : null)],
  ["Memory", size, (one) => number(one.resident_bytes) || null],
];

/** @param {Interval} interval */
const endOf = (interval) => number(interval.ended_milliseconds);

/**
 * Returns a function that completes each answer from the earlier ones, because a member's past ends with its process.
 * The member that was asked comes first, and its clock decides what is older than `milliseconds`.
 * @type {(milliseconds: number) => (answer: Series[]) => Required<Series>[]}
 */
export function remembering(milliseconds) {
  /** @type {Map<string, Interval[]>} */
  const known = new Map();
  return (answer) => {
    const oldest = Math.max(...(answer[0]?.intervals ?? []).map(endOf)) - milliseconds;
    for (const [id, intervals] of known) {
      const recent = intervals.filter((one) => endOf(one) > oldest);
      known.set(id, recent);
    }
    for (const { member_id, intervals = [] } of answer) {
      const began = intervals.length ? endOf(intervals[0]) - number(intervals[0].milliseconds) / 2 : Infinity;
      known.set(member_id, [...(known.get(member_id) ?? []).filter((one) => endOf(one) < began), ...intervals]);
    }
    return [...known].map(([member_id, intervals]) => ({ member_id, intervals }));
  };
}

/**
 * Returns an element with a method `update(vitals, members)`.
 * @param {number} milliseconds
 */
export function vitalCharts(milliseconds) {
  const charts = GRAPHS.map(([title, format]) => chart(title, format, [], false));
  const element = h("div", { class: "charts vitals" }, charts);
  const complete = remembering(milliseconds);

  /** @type {(vitals: Series[], members: { member_id: string, member_name: string }[]) => void} */
  element.update = (vitals, members) => {
    const known = complete(vitals);
    const last = known[0]?.intervals.at(-1);
    element.hidden = !last;
    if (!last) return;

    // The members' intervals end at different moments, so a point has each member's nearest complete one.
    const length = number(last.milliseconds);
    const times = Array.from({ length: milliseconds / length }, (_, age) => endOf(last) - age * length).reverse();
    const all = members.map(({ member_id }) => known.find((one) => one.member_id === member_id)?.intervals ?? []);
    /** @type {(one: Interval, time: number) => boolean} */
    const isNear = (one, time) => endOf(one) > time - length && endOf(one) <= time + length / 2;
    /** @param {number} time */
    const at = (time) => all.map((own) => own.filter((one) => isNear(one, time)).pop());

    const series = members.map((one, index) => ({
      name: one.member_name,
      class: `stage-${COLOURS[index % COLOURS.length]}`,
    }));
    for (const [index, [, , valueOf]] of GRAPHS.entries()) {
      const points = times.map((time) => ({ time, values: at(time).map((one) => (one ? valueOf(one) : null)) }));
      charts[index].update(points, series);
    }
  };
  return element;
}
