// Line charts of the last hour, with a line for each member, and marks for what happened.

import { duration, latency, measured, size } from "../lib/format.js";
import { memberName } from "../state/cluster.js";
import { SAMPLE_MS, traffic } from "../state/traffic.js";
import { h, patch, svg } from "./dom.js";

/**
 * @import { History, Sample } from "../state/traffic.js"
 * @typedef {{ title: string, format: (value: number) => string, least: number,
 *   read: (sample: Sample) => number | undefined }} Chart
 */

const [WIDTH, HEIGHT] = [300, 100];
/** The time axis grows in steps, so that a young cluster's samples are not squeezed into a corner. */
const WINDOWS_S = [60, 120, 300, 600, 1200, 1800, 3600];
const COLOURS = ["first", "second", "third", "warn", "bad", "good", "neutral"];
/** @type {Record<string, string>} */
const EVENTS = { ELECTION: "Election", COMPACTION: "Compaction", SWITCH: "State machine switch" };
const RATE = { format: measured, least: 1 };
/** A latency is missing while nothing is measured, which breaks its line. */
const TIME = { format: latency, least: 0.001 };

/** @satisfies {Record<string, Chart>} */
export const CHARTS = {
  writes: { title: "Writes per second", ...RATE, read: (it) => it.writes ?? 0 },
  reads: { title: "Reads per second", ...RATE, read: (it) => it.reads ?? 0 },
  errors: { title: "Errors per second", ...RATE, read: (it) => it.errors ?? 0 },
  writeLatency: { title: "Write latency, p99", ...TIME, read: (it) => it.write_p99 },
  readLatency: { title: "Read latency, p99", ...TIME, read: (it) => it.read_p99 },
  fsync: { title: "Log fsync time, p99", ...TIME, read: (it) => it.fsync_p99 },
  entries: { title: "Log entries per second", ...RATE, read: (it) => it.entries ?? 0 },
  writeMedian: { title: "Write latency, p50", ...TIME, read: (it) => it.write_p50 },
  data: { title: "Data size", format: size, least: 1024, read: (it) => Number(it.size_bytes ?? 0) },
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

/**
 * The times of each kind of event. Members record the same event up to a sample apart.
 * @param {History[]} members
 */
function marks(members) {
  const samples = members.flatMap((it) => it.samples).toSorted((a, b) => a.time - b.time);
  return Object.keys(EVENTS).map((event) => {
    const times = samples.filter((it) => it.events?.includes(event)).map((it) => it.time);
    return { event, times: times.filter((time, at) => !(time - times[at - 1] < SAMPLE_MS)) };
  });
}

/** @param {Chart} chart @param {History[]} members @param {number} now @param {number} window */
function draw({ title, format, least, read }, members, now, window) {
  const x = (/** @type {number} */ time) => WIDTH * (1 - (now - time) / 1000 / window);
  const values = members.flatMap(({ samples }) => samples.map((it) => read(it) ?? 0));
  const top = roundUp(Math.max(least, ...values));
  const paths = members.map(({ samples }, at) => {
    const points = samples.flatMap((sample, number) => {
      const [value, isAfterGap] = [
        read(sample),
        sample.time - samples[number - 1]?.time > 3 * SAMPLE_MS,
      ];
      /** @type {[number, number] | undefined} */
      const point = value === undefined ? value : [x(sample.time), HEIGHT * (1 - value / top)];
      return isAfterGap ? [undefined, point] : [point];
    });
    return svg("path", { class: `line ${COLOURS[at % COLOURS.length]}`, d: outline(points) });
  });
  const marked = marks(members).map(({ event, times }) => {
    const d = times.map((time) => `M${x(time).toFixed(1)} 0V${HEIGHT}`).join("");
    return svg("path", { class: `event ${event.toLowerCase()}`, d });
  });
  const grid = svg("path", {
    class: "grid",
    d: [0, HEIGHT / 2, HEIGHT].map((y) => `M0 ${y}H${WIDTH}`).join(""),
  });
  const legend = members.map(({ id, samples }, at) => {
    const last = samples.at(-1);
    const value = last && now - last.time < 3 * SAMPLE_MS ? read(last) : undefined;
    return h(
      "div",
      COLOURS[at % COLOURS.length],
      h("dt", "", memberName(id)),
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
    svg("svg", frame, grid, marked, paths.reverse()),
    h("div", "axis x", h("span", "", `${duration(window)} ago`), h("span", "", "now")),
  );
  return h("section", "card chart", h("h2", "", title), h("dl", "legend", legend), plot);
}

/**
 * Explains the marks, and the lines that are missing.
 * @param {History[]} members
 */
function notes(members) {
  const marked = marks(members).filter(({ times }) => times.length > 0);
  const missing = members.filter(({ error }) => error);
  return h(
    "div",
    "marks hint",
    marked.map(({ event }) => h("span", `event ${event.toLowerCase()}`, EVENTS[event])),
    missing.map(({ id, error }) => h("span", "", `No data from ${memberName(id)}: ${error}.`)),
  );
}

/** @param {Chart[]} shown @param {AbortSignal} signal */
export function charts(shown, signal) {
  const element = h("div", "charts");
  const show = () => {
    const now = Date.now();
    const members = traffic.members.toSorted((a, b) =>
      memberName(a.id).localeCompare(memberName(b.id)),
    );
    const oldest = Math.min(now, ...members.map(({ samples }) => samples[0]?.time ?? now));
    const window = WINDOWS_S.find((it) => now - oldest <= it * 1000) ?? Math.max(...WINDOWS_S);
    patch(
      element,
      notes(members),
      shown.map((chart) => draw(chart, members, now, window)),
    );
  };
  traffic.changes.addEventListener("change", show, { signal });
  show();
  return element;
}
