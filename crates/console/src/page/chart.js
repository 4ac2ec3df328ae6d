// A chart of a few values over time, as stacked areas or as lines.

import { h, replace, svg } from "./dom.js";
import { clock } from "./format.js";

const HEIGHT = 100;

/**
 * Returns an element with a method `update(points)`. A point is `{ time, values }`, oldest first; `values` has one number
 * for each of `series`, which are `{ name, class, title }`. The legend shows the newest values, or those under the pointer.
 * Lines may have `null` for a missing value, and `update` may get new series.
 */
export function chart(title, format, series, isStacked = true) {
  const combine = isStacked ? add : (values) => Math.max(0, ...values);
  const text = (value) => (value === null ? "–" : format(value));
  const picture = svg("svg", { viewBox: `0 0 1 ${HEIGHT}`, preserveAspectRatio: "none", role: "img" });
  const legend = h("ul", { class: "legend" });
  const [top, begin, end, total] = ["top", "begin", "end", "total"].map((name) => h("span", { class: name }));
  const mark = h("span", { class: "mark", hidden: true });
  const plot = h("div", { class: "plot" }, picture, mark, top);
  const figure = h(
    "figure",
    { class: "chart panel" },
    h("figcaption", {}, h("h2", {}, title), total),
    plot,
    h("div", { class: "axis" }, begin, end),
    legend,
  );
  let points = [];
  let pointed = null;

  const describe = () => {
    const point = points[pointed ?? points.length - 1];
    if (!point) return replace(legend);
    const sum = combine(point.values);
    total.textContent = text(!isStacked && point.values.every((value) => value === null) ? null : sum);
    end.textContent = clock(point.time);
    mark.hidden = pointed === null;
    mark.style.left = `${(100 * (pointed ?? 0)) / Math.max(1, points.length - 1)}%`;
    const shown = series.map((one, index) => ({ ...one, value: point.values[index] }));
    replace(
      legend,
      series.length > 1 &&
        shown
          .filter(({ value }, index) => !isStacked || value > 0 || points.some((each) => each.values[index] > 0))
          .map((one) =>
            h("li", { title: one.title }, h("i", { class: one.class }), one.name, " ", h("b", {}, text(one.value))),
          ),
    );
  };

  plot.addEventListener("pointermove", (event) => {
    const { left, width } = plot.getBoundingClientRect();
    pointed = Math.min(points.length - 1, Math.max(0, Math.round(((event.clientX - left) / width) * (points.length - 1))));
    describe();
  });
  plot.addEventListener("pointerleave", () => {
    pointed = null;
    describe();
  });

  figure.update = (updated, named = series) => {
    series = named;
    points = updated;
    if (pointed >= points.length) pointed = null;
    const highest = Math.max(...points.map(({ values }) => combine(values)), 0);
    const limit = niceLimit(highest);
    picture.setAttribute("viewBox", `0 0 ${Math.max(1, points.length - 1)} ${HEIGHT}`);
    const newest = combine(points.at(-1)?.values ?? []);
    picture.setAttribute("aria-label", `${title}: ${format(newest)} now, at most ${format(highest)}`);
    replace(picture, (isStacked ? areas : lines)(points, series, limit));
    top.textContent = highest > 0 ? format(limit) : "";
    begin.textContent = points.length ? clock(points[0].time) : "";
    describe();
  };
  return figure;
}

const add = (values) => values.reduce((sum, value) => sum + value, 0);

/** The next of 1, 2, 5, 10, 20, …, so that the scale seldom changes. */
function niceLimit(highest) {
  if (highest <= 0) return 1;
  const power = 10 ** Math.floor(Math.log10(highest));
  return [1, 2, 5, 10].map((step) => step * power).find((limit) => limit >= highest);
}

/** One area for each series, each on top of the one before. */
function areas(points, series, limit) {
  let below = points.map(() => 0);
  return series.map((one, index) => {
    const above = below.map((value, point) => value + points[point].values[index]);
    const y = (value) => (HEIGHT * (1 - value / limit)).toFixed(2);
    const upper = above.map((value, x) => `${x},${y(value)}`);
    const lower = below.map((value, x) => `${x},${y(value)}`).reverse();
    below = above;
    return svg("polygon", { class: one.class, points: [...upper, ...lower].join(" ") });
  });
}

/** One line for each series, with gaps. A value between two gaps is a dot. */
function lines(points, series, limit) {
  return series.map((one, index) => {
    const values = points.map((point) => point.values[index]);
    const y = (value) => (HEIGHT * (1 - value / limit)).toFixed(2);
    const step = (value, x) => (value === null ? "" : `${values[x - 1] == null ? "M" : "L"}${x} ${y(value)}h0`);
    return svg("path", { class: one.class, d: values.map(step).join("") });
  });
}
