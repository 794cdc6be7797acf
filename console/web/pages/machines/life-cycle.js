// Draws where a state machine is in its life cycle, and how ready each voter is to run it.

import { count, counted, latency } from "../../lib/format.js";
import { memberName, unreachable } from "../../state/cluster.js";
import { h } from "../../ui/dom.js";
import { icon } from "../../ui/icons.js";

/**
 * @typedef {"uploading" | "uploaded" | "ready" | "probation" | "migrating" | "finalised" |
 *   "previous"} Stage
 */

/** @type {[Stage, name: string, meaning: string][]} */
const STEPS = [
  ["uploaded", "Uploaded", "Members compile it and do a dry run"],
  ["ready", "Ready", "A shadow run can compare it"],
  ["probation", "On probation", "It serves, and can be rolled back"],
  ["migrating", "Migrating", "Rows move to its schema"],
  ["finalised", "Finalised", "It can no longer be rolled back"],
];

/** @param {Api.Component} component */
export const titleOf = ({ name = "New upload", version = "" }) => `${name} ${version}`.trim();

/**
 * The voters that have not prepared a state machine because they do not respond.
 * @param {Api.Component} component
 */
export const absentVoters = ({ voters = [] }) =>
  unreachable()
    .map(({ member }) => member.ID)
    .filter((id) => voters.some(({ member_id, ready }) => member_id === id && !ready));

/** @param {Api.Machines} machines @param {Api.Component} component @returns {Stage} */
export function stageOf(machines, { digest, received_bytes, size_bytes, voters = [], obstacle }) {
  if (digest === machines.active) {
    return machines.previous ? "probation" : machines.migration ? "migrating" : "finalised";
  }
  if (digest === machines.previous) return "previous";
  if (received_bytes !== size_bytes) return "uploading";
  return !obstacle && voters.every((voter) => voter.ready) ? "ready" : "uploaded";
}

/** @param {Stage} stage */
export function lifeCycle(stage) {
  const reached = STEPS.findIndex(([step]) => step === stage);
  const items = STEPS.map(([, name, meaning], at) => {
    const isDone = at < reached || stage === "finalised";
    const mark = h("span", "mark", isDone ? icon("check") : at + 1);
    const attributes = { "class": isDone && "done", "aria-current": at === reached && "step" };
    return h("li", attributes, mark, h("strong", "", name), h("span", "hint", meaning));
  });
  return h("ol", { "class": "steps", "aria-label": "Life cycle" }, items);
}

/** @param {Api.DryRun} dryRun One that was made. */
function dryRunState({ status, detail, rows_read, rows, puts, transactions, deletes }) {
  if (status === "RUNNING") {
    const progress = rows ? `, ${count(rows_read)} of about ${count(rows)}` : "";
    return ["warn", `Dry run in progress: ${detail ?? "starting"}${progress}`];
  }
  if (status !== "COMPLETE") return ["warn", `Dry run incomplete: ${detail}`];
  const reached =
    puts || transactions || deletes
      ? `${counted(puts ?? 0, "put")}, ${counted(transactions ?? 0, "transaction")} and ${counted(deletes ?? 0, "delete")}`
      : "No recent write";
  return ["good", `Ready. The dry run covered the whole state. ${reached} reached the new code`];
}

/** @param {Api.Readiness} voter @param {boolean} isActive */
function voterState({ ready, refusal, rehearsal, dry_run }, isActive) {
  if (refusal) return ["bad", refusal];
  if (dry_run?.status === "FAILED") return ["bad", `The dry run has failed: ${dry_run.detail}`];
  if (isActive) return ready ? ["good", "Running"] : ["bad", "Not running"];
  if (!ready) return ["warn", "Not ready yet"];
  if (dry_run?.status) return dryRunState(dry_run);
  if (!rehearsal) return ["good", "Ready. This member made no dry run"];
  const work = rehearsal.entries
    ? counted(rehearsal.entries, "entry", "entries")
    : counted(rehearsal.steps ?? 0, "migration step");
  return ["good", `Ready. Tried ${work} in ${latency(Number(rehearsal.took_us ?? 0) / 1e6)}`];
}

/** @param {Api.Component} component @param {Stage} stage */
export function readiness(component, stage) {
  const { voters = [] } = component;
  const named = voters.map((voter) => ({ voter, name: memberName(voter.member_id) }));
  const items = named
    .sort((a, b) => a.name.localeCompare(b.name))
    .map(({ voter, name }) => {
      const [tone, text] = absentVoters(component).includes(voter.member_id)
        ? ["bad", "Does not respond"]
        : voterState(voter, ["probation", "migrating", "finalised"].includes(stage));
      return h(
        "li",
        "",
        h("span", `dot ${tone}`),
        h("div", "", h("strong", "", name), h("div", "hint", text)),
      );
    });
  return h("ul", { "class": "voters", "aria-label": "Voters" }, items);
}
