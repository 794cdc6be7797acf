// Live line charts of this member's traffic.

import { duration, latency, measured } from "../lib/format.js";
import { traffic } from "../state/traffic.js";
import { h, patch, svg } from "./dom.js";

/**
 * @import { Measure, Sample } from "../state/traffic.js"
 * @typedef {[measure: Measure, name: string, colour: string]} Line
 * @typedef {{ title: string, format: (value: number) => string, least: number, lines: Line[] }}
 *   Chart
 */

const [WIDTH, HEIGHT] = [300, 100];
/** The time axis grows in steps, so that the first samples are not squeezed into a corner. */
const WINDOW_S = { step: 10, most: 300 };
const RATE = { format: measured, least: 1 };
const TIME = { format: latency, least: 0.001 };

/** @satisfies {Record<string, Chart>} */
export const CHARTS = {
  requests: {
    title: "Requests per second",
    ...RATE,
    lines: [
      ["writes", "Writes", "first"],
      ["reads", "Reads", "second"],
      ["errors", "Errors", "bad"],
    ],
  },
  latency: {
    title: "Latency",
    ...TIME,
    lines: [
      ["writeP50", "Write p50", "first"],
      ["writeP99", "Write p99", "third"],
      ["readP99", "Read p99", "second"],
    ],
  },
  fsync: {
    title: "Log fsync time",
    ...TIME,
    lines: [
      ["fsyncP50", "p50", "first"],
      ["fsyncP99", "p99", "third"],
    ],
  },
  entries: {
    title: "Log entries per second",
    ...RATE,
    lines: [["entries", "Whole cluster", "first"]],
  },
};

/**
 * The next 1, 2 or 5 times a power of ten.
 * @param {number} value
 */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 5].find((step) => step * power >= value) ?? 10);
}

/**
 * A missing value breaks the line.
 * @param {([number, number] | undefined)[]} points
 */
function outline(points) {
  const step = (/** @type {[number, number] | undefined} */ point, /** @type {number} */ at) => {
    const place = point?.map((it) => it.toFixed(1)).join(" ");
    // "h0" makes a single point visible.
    return place ? (points[at - 1] ? `L${place}` : `M${place}h0`) : "";
  };
  return points.map(step).join("");
}

/** @param {Chart} chart @param {Sample[]} all */
function draw({ title, format, least, lines }, all) {
  const now = all.at(-1)?.time ?? 0;
  const age = (/** @type {Sample | undefined} */ sample) => (now - (sample?.time ?? now)) / 1000;
  const window = Math.min(
    WINDOW_S.most,
    WINDOW_S.step * Math.max(1, Math.ceil(age(all[1]) / WINDOW_S.step)),
  );
  const samples = all.filter((sample) => age(sample) <= window);
  const values = lines.flatMap(([measure]) => samples.map((sample) => sample[measure] ?? 0));
  const top = roundUp(Math.max(least, ...values));
  const paths = lines.map(([measure, , colour]) => {
    const points = samples.map((sample) => {
      const [x, value] = [WIDTH * (1 - age(sample) / window), sample[measure]];
      return value === undefined
        ? value
        : /** @type {[number, number]} */ ([x, HEIGHT * (1 - value / top)]);
    });
    return svg("path", { class: `line ${colour}`, d: outline(points) });
  });
  const grid = svg("path", {
    class: "grid",
    d: [0, HEIGHT / 2, HEIGHT].map((y) => `M0 ${y}H${WIDTH}`).join(""),
  });
  const legend = lines.map(([measure, name, colour]) => {
    const value = samples.at(-1)?.[measure];
    return h(
      "div",
      colour,
      h("dt", "", name),
      h("dd", "", value === undefined ? "–" : format(value)),
    );
  });
  const frame = { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none" };
  const plot = h(
    "div",
    { "class": "plot", "aria-hidden": "true" },
    h(
      "div",
      "axis y",
      [top, top / 2].map((value) => h("span", "", format(value))),
      h("span", "", "0"),
    ),
    svg("svg", frame, grid, paths.reverse()),
    h("div", "axis x", h("span", "", `${duration(window)} ago`), h("span", "", "now")),
  );
  return h("section", "card chart", h("h2", "", title), h("dl", "legend", legend), plot);
}

/** @param {Chart[]} shown @param {AbortSignal} signal */
export function charts(shown, signal) {
  const element = h("div", "charts");
  const show = () =>
    patch(
      element,
      shown.map((chart) => draw(chart, traffic.samples)),
    );
  traffic.changes.addEventListener("change", show, { signal });
  show();
  return element;
}
