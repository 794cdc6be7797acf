// Undoes a delete, or returns a key to an earlier version, by the rules of `instarctl undo`.

import { call } from "../../api/client.js";
import { decode, encode } from "../../lib/bytes.js";
import { moment } from "../../lib/format.js";
import { go, keyHref } from "../../lib/route.js";
import { h } from "../../ui/dom.js";
import { button, toast } from "../../ui/feedback.js";
import { diffView } from "../../ui/value.js";
import { Preview } from "./bulk.js";

/** @import { Child } from "../../ui/dom.js" */

/**
 * When each revision was made. The member keeps fewer of the older times.
 * @param {AbortSignal} signal @returns {Promise<(revision: Api.Int) => string>}
 */
export async function revisionTimes(signal) {
  const { times = [] } = await call("Cluster/RevisionTimes", {}, { signal });
  return (revision) => {
    const run = times.find(({ last }) => Number(last) >= Number(revision));
    if (!run) return "";
    const time = moment(new Date(Number(run.time_ms)));
    return Number(run.first) <= Number(revision) ? time : `Before ${time}`;
  };
}

/** The job that undoes the delete of a prefix. @param {Bytes} prefix @param {Api.Int} revision */
export const restoreJob = (prefix, revision) => ({
  restore: { prefix: encode(prefix), revision: String(BigInt(revision) - 1n) },
});

/**
 * The job that returns a key to a version, or deletes it.
 * @param {Bytes} key @param {Api.KeyValue | undefined} version
 * @param {Api.KeyValue | undefined} current
 */
export const revertJob = (key, version, current, drops_lost_lease = false) => ({
  revert: {
    key: encode(key),
    value: version && (version.value ?? ""),
    lease: version?.lease ?? "0",
    seen: current?.mod_revision ?? "0",
    drops_lost_lease,
  },
});

/** @param {string} what @param {Api.Job} job */
export async function undoDelete(what, job) {
  const text = h("p", "", `Restores ${what}. A key that exists again is kept.`);
  const isDone = await new Preview(() => ({ job })).ask(
    { title: "Undo the delete", verb: "Restore" },
    text,
  );
  if (isDone) go();
}

/**
 * Reports a delete, with a button that undoes it.
 * @param {string} what @param {Api.Job} job
 */
export function offerUndo(what, job) {
  toast(
    `Deleted ${what}.`,
    "good",
    button("Undo", () => undoDelete(what, job), "small"),
  );
}

/**
 * @param {string} verb @param {Child} text @param {ReturnType<typeof revertJob>} job
 * @param {Api.KeyValue | undefined} current
 */
export async function revertKey(verb, text, job, current) {
  const changes = await diffView("Changes", decode(current?.value), decode(job.revert.value));
  const isDone = await new Preview(() => ({ job })).ask({ title: verb, verb, isWide: true }, [
    text,
    changes,
  ]);
  if (isDone) go(keyHref(decode(job.revert.key)));
}
