// The cluster page: members, alarms, charts, elections and doctor's findings.

import { call } from "../../api/client.js";
import { clock, count, counted, hexId, size } from "../../lib/format.js";
import { sentence } from "../../lib/messages.js";
import {
  cluster,
  hasQuorum,
  leader,
  memberName,
  members,
  onCluster,
  quorum,
  self,
} from "../../state/cluster.js";
import { mayAdminister, session } from "../../state/session.js";
import { CHARTS, charts } from "../../ui/chart.js";
import { h, patch } from "../../ui/dom.js";
import { button, failure, live } from "../../ui/feedback.js";
import { icon } from "../../ui/icons.js";
import {
  badge,
  bar,
  card,
  figure,
  heading,
  link,
  muted,
  notice,
  prose,
  row,
  table,
} from "../../ui/parts.js";
import { downloadBackup } from "./backup.js";
import { changeLimits } from "./limits.js";
import {
  addMember,
  compact,
  defragment,
  disarm,
  promoteMember,
  removeMember,
  transferLeadership,
} from "./operations.js";

/** @import { Visit } from "../../lib/route.js" @import { Column } from "../../ui/parts.js" */

const FINDINGS_MS = 10_000;
/** The share of the quota at which doctor warns. */
const QUOTA_WARNING = 0.8;
/** An alarm among a member's errors, in etcd's text format. */
const ALARM = /^memberID:(\d+)\s+alarm:(\w+)/;
/** @type {Record<string, string | undefined>} */
const ALARM_ADVICE = {
  NOSPACE:
    "The cluster refuses writes that add data. Delete keys and compact, or raise the quota under Limits, then disarm the alarm.",
  CORRUPT:
    "This member's state differs from the others'. Disarming the alarm repairs it from the leader.",
};
/** @type {Column[]} */
const COLUMNS = [
  "Member",
  "Role",
  ["Term", "number wide"],
  ["Applied index", "number wide"],
  ["Lag", "number"],
  ["Size", "number wide"],
  ["Actions", "controls"],
];

const raised = () => [...new Set(members().flatMap(({ status }) => status?.errors ?? []))];

function alarms() {
  return raised().flatMap((error) => {
    const [, memberID, name] = ALARM.exec(error) ?? [];
    if (!name) return [];
    const advice = ALARM_ADVICE[name] ?? "The problems below say what to do.";
    const cause = name === "NOSPACE" && link("#/load?by=size", "See what takes the space.");
    const action = mayAdminister() && button("Disarm", () => disarm(memberID, name), "small");
    const text = [advice, " ", session.isRoot && cause, " ", action];
    return [notice("bad", `Alarm ${name} on ${memberName(memberID)}`, text)];
  });
}

function summary() {
  const { voters, reachable, needed } = quorum();
  const status = self()?.status;
  const [used, quota] = [Number(status?.dbSizeInUse ?? 0), Number(status?.dbSizeQuota ?? 0)];
  const margin =
    reachable < needed ? "No quorum" : `Tolerates ${counted(reachable - needed, "failure")}`;
  const fullness = bar(
    "Share of the quota in use",
    used,
    quota,
    used > quota * QUOTA_WARNING ? "bad" : "good",
  );
  return h(
    "dl",
    "figures",
    figure("Leader", leader()?.member.name ?? "None", `Term ${count(status?.raftTerm)}`),
    figure("Voters", `${reachable} of ${voters}`, margin),
    figure(
      "Revision",
      count(status?.header?.revision),
      `Cluster ${hexId(cluster.status?.header.cluster_id)}`,
    ),
    figure(
      "Data",
      [size(used), quota > 0 && h("small", "", ` of ${size(quota)}`)],
      quota > 0 ? fullness : "No quota",
    ),
  );
}

/**
 * The states in which a member has a fault of its own.
 * @type {Record<string, string | undefined>}
 */
const FAULTS = {
  SERVING_STATE_DISK_STALLED: "Disk stalled",
  SERVING_STATE_DISK_FULL: "Disk full",
  SERVING_STATE_NO_ENTRIES: "Gets no entries",
  SERVING_STATE_CANNOT_COMMIT: "Cannot commit",
  SERVING_STATE_CORRUPT: "Corrupt",
  SERVING_STATE_DAMAGED: "Damaged",
  SERVING_STATE_STALLED: "Stalled",
  SERVING_STATE_CATCHING_UP: "Catching up",
  SERVING_STATE_COMPILING: "Compiling",
};

/** @param {Api.MemberStatus} of */
function fault(of) {
  return FAULTS[of.serving ?? ""];
}

/** @param {Api.MemberStatus} of */
function role(of) {
  if (!of.member.name) return badge("warn", "Not started");
  if (!of.reachable) return badge("bad", "Unreachable");
  const text = fault(of);
  if (text) return badge("bad", text);
  if (of.member.isLearner) return badge("info", of.is_replica ? "Replica" : "Learner");
  if (of === leader()) return badge("good", "Leader");
  return of.status && !of.status.leader ? badge("warn", "No leader") : badge("neutral", "Follower");
}

/** @param {Api.MemberStatus} of */
function controls(of) {
  const { ID, isLearner } = of.member;
  /** @param {string} text @param {() => unknown} action */
  const control = (text, action) => button(text, action, "small", `${text}: ${memberName(ID)}`);
  const mayLead = of.reachable && !fault(of) && !isLearner && of !== leader();
  return [
    mayLead && control("Make leader", () => transferLeadership(ID)),
    isLearner && control("Promote", () => promoteMember(of)),
    members().length > 1 && control("Remove", () => removeMember(of)),
  ];
}

/** @param {Api.MemberStatus} of */
function memberRow(of) {
  const { member, status } = of;
  const name = memberName(member.ID);
  const applied = (/** @type {Api.MemberStatus | undefined} */ it) =>
    Number(it?.status?.raftAppliedIndex ?? 0);
  const lag = Math.max(0, applied(leader()) - applied(of));
  const address = h("div", "hint wide", hexId(member.ID), " · ", member.clientURLs?.join(", "));
  const figures = status
    ? [count(status.raftTerm), count(applied(of)), leader() ? count(lag) : "–", size(status.dbSize)]
    : ["–", "–", "–", "–"];
  const placement = [
    of.zone && `Zone ${of.zone}`,
    of.leader_priority && `Leader priority ${of.leader_priority}`,
  ].filter(Boolean);
  const title = [
    h("strong", "", name),
    !member.name && h("div", "hint", member.peerURLs?.join(", ")),
    of === self() && muted(" (this member)"),
    placement.length > 0 && h("div", "hint", placement.join(" · ")),
    address,
    of.reachable && of.error && h("div", "hint", sentence(of.error)),
  ];
  return row(COLUMNS, member.ID, [
    title,
    role(of),
    ...figures,
    mayAdminister() && hasQuorum() && controls(of),
  ]);
}

function events() {
  const items = cluster.events.map(({ time, tone, text }) =>
    h("li", "", h("span", `dot ${tone}`), h("span", "grow", text), h("time", "muted", clock(time))),
  );
  return h("ol", { class: "list", role: "list" }, items);
}

/** @param {Api.Finding} finding */
function wording({ summary }) {
  const startsWithName = members().some(
    ({ member }) => member.name && summary.split(/[ :,]/)[0] === member.name,
  );
  return startsWithName ? summary : sentence(summary);
}

/**
 * Lists the checks without a problem, and puts the problems in an element of their own.
 * @param {HTMLElement} problems @param {AbortSignal} signal
 */
async function findings(problems, signal) {
  /** @type {Api.Finding[]} */
  let all = [];
  try {
    all = (await call("findings", {}, { signal })).findings;
  } finally {
    const found = all.filter(({ result }) => result === "problem");
    patch(
      problems,
      found.map((it) => notice("warn", prose(wording(it)), prose(sentence(it.advice)))),
    );
  }
  const items = all
    .filter(({ result }) => result !== "problem")
    .map((it) => {
      const mark = it.ok ? h("span", "good", icon("check")) : h("span", "muted", icon("minus"));
      return h(
        "li",
        "",
        mark,
        h("div", "grow", it.ok && h("span", "unseen", "Passed: "), prose(wording(it))),
      );
    });
  return h("ul", "list", items);
}

/** @param {Visit} visit */
export function clusterPage({ signal }) {
  const [top, list, history] = [h("div", "stack"), h("div"), h("div")];
  const problems = h("div", "stack problems");
  const checks = live(
    signal,
    () => FINDINGS_MS,
    () => findings(problems, signal),
  );
  const news = () => JSON.stringify([cluster.events[0], raised()]);
  let checked = news();
  onCluster(() => {
    if (cluster.isRemoved) return [top, list].forEach((part) => patch(part));
    if (!cluster.status) return patch(list, failure(cluster.error));
    const sorted = members().toSorted((a, b) =>
      (a.member.name ?? "").localeCompare(b.member.name ?? ""),
    );
    patch(top, summary(), alarms());
    patch(list, table("Members", COLUMNS, sorted.map(memberRow)));
    patch(history, events());
    for (const part of [top, list]) part.classList.toggle("stale", Boolean(cluster.error));
    if (checked !== news()) checks.refresh();
    checked = news();
  }, signal);
  const backup = session.isRoot && button([icon("download"), "Download backup"], downloadBackup);
  const maintenance = [
    button("Limits", changeLimits),
    button("Compact", compact),
    button("Defragment", defragment),
  ];
  const add = button([icon("plus"), "Add member"], addMember, "small");
  return [
    heading("Cluster", "", mayAdminister() && maintenance, backup),
    top,
    problems,
    card("Members", mayAdminister() && add, list),
    charts(Object.values(CHARTS), signal),
    h(
      "div",
      "columns",
      card("Doctor", "", checks.element),
      card("Events", muted("Since this page was opened"), history),
    ),
  ];
}
