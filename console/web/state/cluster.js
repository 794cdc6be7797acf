// Polls the members' status for all pages, and records what changes between two polls.

import { call, download } from "../api/client.js";
import { isOutage, messageOf } from "../api/error.js";
import { hexId } from "../lib/format.js";
import { poll } from "../lib/time.js";

const POLL_MS = 1000;
const TIMEOUT_MS = 5000;
const NO_QUORUM = /^\[-\].*?: no quorum: (.*)$/m;
const KEPT_EVENTS = 30;

/** @typedef {{ time: Date, tone: "good" | "bad" | "neutral", text: string }} ClusterEvent */

export const cluster = {
  /** The last response. It is kept while the member does not respond. */
  status: /** @type {Api.ClusterStatus | undefined} */ (undefined),
  /** Why the last poll failed. */
  error: /** @type {unknown} */ (undefined),
  /** Whom the member waits for, if it has started without a quorum and serves no call yet. */
  waitsFor: "",
  /** Whether this page has removed the member that serves it. */
  isRemoved: false,
  /** Newest first. */
  events: /** @type {ClusterEvent[]} */ ([]),
  changes: new EventTarget(),
};

export const members = (status = cluster.status) => status?.members ?? [];

/** The member that serves this page. */
export function self(status = cluster.status) {
  return members(status).find(({ member }) => member.ID === status?.header.member_id);
}

/** The leader that this member follows, unless it does not respond. */
export function leader(status = cluster.status) {
  const id = self(status)?.status?.leader;
  return members(status).find(({ member, reachable }) => member.ID === id && reachable);
}

export function quorum() {
  const voters = members().filter(({ member }) => !member.isLearner);
  const reachable = voters.filter((voter) => voter.reachable).length;
  return { voters: voters.length, reachable, needed: Math.floor(voters.length / 2) + 1 };
}

/** The voters that this member cannot reach. */
export const unreachable = () =>
  members().filter(({ member, reachable }) => !member.isLearner && !reachable);

export const hasQuorum = () => leader() !== undefined && quorum().reachable >= quorum().needed;

/** @param {Api.Int} id */
export function memberName(id) {
  return members().find(({ member }) => member.ID === id)?.member.name || hexId(id);
}

/** @param {string} message One that may name members by their IDs. */
export const withMemberNames = (message) =>
  members().reduce(
    (text, { member }) =>
      text.replaceAll(`member ${hexId(member.ID)}`, () => `member ${memberName(member.ID)}`),
    message,
  );

/**
 * Runs `show` now and after every poll.
 * @param {() => void} show @param {AbortSignal} [signal]
 */
export function onCluster(show, signal) {
  cluster.changes.addEventListener("change", show, { signal });
  show();
}

/** @param {ClusterEvent["tone"]} tone @param {string} text */
function record(tone, text) {
  cluster.events = [{ time: new Date(), tone, text }, ...cluster.events].slice(0, KEPT_EVENTS);
}

/** @param {Api.ClusterStatus | undefined} before */
function recordChanges(before) {
  for (const { member, reachable } of before ? members() : []) {
    const [name, was] = [memberName(member.ID), members(before).find(hasId(member.ID))];
    if (!was) record("neutral", `${name} was added`);
    else if (was.reachable && !reachable) record("bad", `${name} stopped responding`);
    else if (!was.reachable && reachable) record("good", `${name} is responding again`);
  }
  for (const { member } of members(before).filter((was) => !members().some(hasId(was.member.ID)))) {
    record("neutral", `${member.name || hexId(member.ID)} was removed`);
  }
  const [old, now] = [leader(before ?? { header: {} })?.member.ID, leader()?.member.ID];
  const term = self()?.status?.raftTerm;
  if (now === undefined) {
    if (old !== undefined || !before) record("bad", "The cluster has no leader");
  } else if (now !== old || term !== self(before)?.status?.raftTerm) {
    record("good", `${memberName(now)} ${before ? "became" : "is"} the leader in term ${term}`);
  }
}

/** @param {Api.Int} id */
const hasId = (id) => (/** @type {Api.MemberStatus} */ other) => other.member.ID === id;

/** The readiness check responds even while calls wait. */
async function missingMembers() {
  try {
    await download("../readyz/linearizable_read", TIMEOUT_MS);
    return "";
  } catch (error) {
    return NO_QUORUM.exec(messageOf(error))?.[1] ?? "";
  }
}

async function refresh() {
  const before = cluster.status;
  try {
    cluster.status = await call("Cluster/Status", {}, { timeoutMs: TIMEOUT_MS });
    if (cluster.error && before) record("good", "The console is connected again");
    [cluster.error, cluster.waitsFor] = [undefined, ""];
    recordChanges(before);
  } catch (error) {
    const text = isOutage(error) ? "The console lost its connection" : messageOf(error);
    if (!cluster.error) record("bad", text);
    cluster.waitsFor = isOutage(error) ? await missingMembers() : "";
    cluster.error = error;
  }
  cluster.changes.dispatchEvent(new Event("change"));
  return POLL_MS;
}

/** Starts polling, and resolves after the first poll. */
export function followCluster() {
  void poll(refresh);
  return new Promise((resolve) => {
    cluster.changes.addEventListener("change", resolve, { once: true });
  });
}
