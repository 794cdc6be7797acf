// A shadow run: a ready state machine applies live entries next to the active one, on this member.

import { stream } from "../../api/client.js";
import { messageOf } from "../../api/error.js";
import { fromText } from "../../lib/bytes.js";
import { count, counted, latency } from "../../lib/format.js";
import { sentence } from "../../lib/messages.js";
import { fill, h, patch } from "../../ui/dom.js";
import { button, isAbort, report } from "../../ui/feedback.js";
import { ask, field, input } from "../../ui/form.js";
import { bar, card, code, facts, notice } from "../../ui/parts.js";
import { diffView } from "../../ui/value.js";
import { titleOf } from "./life-cycle.js";

const DEFAULT_SECONDS = 10;

/** @param {...(Api.Int | undefined)} counts */
const sum = (...counts) => counts.reduce((all, one) => all + Number(one ?? 0), 0);

/** @param {Api.ShadowReport} it */
const differences = (it) => sum(it.differing_entries, it.differing_batches, it.differing_queries);

/** @param {Api.ShadowReport} report */
function figures(report) {
  const time = (/** @type {Api.ShadowReport["active"]} */ cost) =>
    latency(sum(cost?.time_us) / 1e6);
  return facts([
    ["Entries compared", count(report.entries)],
    ["Reads compared", count(report.queries)],
    ["Skipped", count(sum(report.skipped_entries, report.skipped_queries))],
    ["Differences", count(differences(report))],
    ["Time, active and shadow", `${time(report.active)}, ${time(report.shadow)}`],
  ]);
}

/** @param {Api.ShadowReport} report */
function verdict(report) {
  if (report.aborted) return notice("bad", "The shadow run was aborted", report.aborted);
  if (differences(report) > 0) {
    return notice(
      "warn",
      `It behaves differently: ${counted(differences(report), "difference")}`,
      "Activate it only if they are intended. Below, − is the active state machine and + is this one.",
    );
  }
  if (!report.entries)
    return notice("info", "No writes were compared", "Run it again while clients write.");
  return notice("good", "No differences");
}

/** @param {Api.Difference} difference */
async function differenceView({
  first_index,
  last_index,
  part,
  command,
  active = "",
  shadow = "",
}) {
  const [first, last] = [count(first_index), count(last_index)];
  const entries = first === last ? `Entry ${first}` : `Entries ${first} to ${last}`;
  const title = part === "query" ? `Read after entry ${first}` : `${entries}: ${part}`;
  const diff = await diffView(title, fromText(active), fromText(shadow));
  return h("div", "", h("h3", "", title), command && h("p", "hint", code(command)), diff);
}

/**
 * @param {Api.Component} component @param {number} duration_ms @param {HTMLElement} into
 * @param {AbortSignal} left
 */
async function run(component, duration_ms, into, left) {
  const [stopped, title] = [new AbortController(), `Shadow run of ${titleOf(component)}`];
  /** @type {Api.ShadowReport} */
  let latest = {};
  const showProgress = (/** @type {Api.ShadowReport} */ report) => {
    latest = report;
    const progress = h("div", "body", bar("Time elapsed", sum(report.elapsed_ms), duration_ms));
    patch(
      into,
      card(
        title,
        button("Stop", () => stopped.abort(), "small"),
        progress,
        figures(report),
      ),
    );
  };
  showProgress({});
  into.scrollIntoView({ block: "nearest" });
  into.ariaBusy = "true";
  try {
    const signal = AbortSignal.any([left, stopped.signal]);
    const request = { digest: component.digest, duration_ms };
    for await (const report of stream("Machine/Shadow", request, signal)) showProgress(report);
    if (!latest.finished) throw new Error("The member ended it without a report. Run it again.");
  } catch (error) {
    if (!isAbort(error)) latest.aborted = sentence(messageOf(error));
  }
  into.ariaBusy = null;
  const views = [];
  for (const difference of latest.differences ?? []) views.push(await differenceView(difference));
  const early =
    stopped.signal.aborted && h("p", "hint", "You stopped the run. These are its results so far.");
  const body = h("div", { class: "body", role: "status" }, early, verdict(latest), views);
  fill(into, card(title, "", figures(latest), body));
}

/** @param {Api.Component} component @param {HTMLElement} into @param {AbortSignal} signal */
export async function shadowRun(component, into, signal) {
  if (into.ariaBusy) throw new Error("A shadow run is in progress. Wait for it, or stop it.");
  const seconds = input({ type: "number", min: 1, required: true, value: DEFAULT_SECONDS });
  const fields = field(
    "Seconds",
    seconds,
    "Its results are compared and discarded. Clients are not affected.",
  );
  if (
    await ask({ title: `Shadow run of ${titleOf(component)}`, verb: "Start" }, fields, () => {})
  ) {
    void run(component, seconds.valueAsNumber * 1000, into, signal).catch(report);
  }
}
