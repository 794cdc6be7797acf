// The dialog that changes the quota and the retention of the whole cluster.

import { call } from "../../api/client.js";
import { h } from "../../ui/dom.js";
import { toast } from "../../ui/feedback.js";
import { ask, field, input, select } from "../../ui/form.js";

const MIB = 2 ** 20;
const MINUTE_NS = 60e9;

/**
 * A choice of unit beside its amount. Choices without a unit disable the amount.
 * @param {string} name @param {[string, string][]} choices @param {[string, number]} current
 */
function amount(name, choices, [unit, number]) {
  const kind = select(choices, unit);
  const value = input({
    type: "number",
    min: "0",
    step: "any",
    required: true,
    value: number || "",
  });
  kind.onchange = () => (value.disabled = ["flags", "none"].includes(kind.value));
  kind.dispatchEvent(new Event("change"));
  return {
    fields: [field(name, kind), field(`${name}: amount`, value)],
    kind,
    value,
    isChanged: () => kind.value !== unit || (!value.disabled && Number(value.value) !== number),
  };
}

/** @param {Api.ClusterLimits} limits @returns {[string, number]} */
function quotaOf({ quota_bytes: bytes }) {
  if (bytes === undefined) return ["flags", 0];
  return Number(bytes) < 0 ? ["none", 0] : ["MiB", Number(bytes) / MIB];
}

/** @param {Api.ClusterLimits} limits @returns {[string, number]} */
function retentionOf({ retention }) {
  if (!retention) return ["flags", 0];
  if (retention.revisions) return ["revisions", Number(retention.revisions)];
  return retention.period_ns ? ["minutes", Number(retention.period_ns) / MINUTE_NS] : ["none", 0];
}

/** @param {[string, number]} value */
const fromFlags = ([unit, number]) =>
  `As each member was started (here: ${unit === "none" ? "no limit" : `${number} ${unit}`})`;

/** @param {number} number */
const whole = (number) => BigInt(Math.ceil(number)).toString();

export async function changeLimits() {
  const { cluster = {}, flags = {} } = await call("Cluster/Limits", {});
  const quota = amount(
    "Quota",
    [
      ["flags", fromFlags(quotaOf(flags))],
      ["MiB", "MiB"],
      ["none", "No quota"],
    ],
    quotaOf(cluster),
  );
  const history = amount(
    "History to keep",
    [
      ["flags", fromFlags(retentionOf(flags))],
      ["minutes", "Minutes"],
      ["revisions", "Revisions"],
      ["none", "All"],
    ],
    retentionOf(cluster),
  );
  const effect =
    "These apply to all members at once. Each member's disk needs three times the quota. Older history is removed for good.";
  const fields = [h("p", "", effect), ...quota.fields, ...history.fields];
  return ask({ title: "Change the limits", verb: "Save" }, fields, async () => {
    /** @type {Api.ClusterLimits} */
    const changes = {};
    const [mebibytes, kept] = [Number(quota.value.value), Number(history.value.value)];
    if (quota.isChanged() && quota.kind.value !== "flags") {
      changes.quota_bytes = quota.kind.value === "none" ? "-1" : whole(mebibytes * MIB);
    }
    if (history.isChanged() && history.kind.value !== "flags") {
      if (!history.value.disabled && kept === 0)
        throw new Error("Keep more than 0, or choose All.");
      changes.retention = {
        period_ns: whole(history.kind.value === "minutes" ? kept * MINUTE_NS : 0),
        revisions: whole(history.kind.value === "revisions" ? kept : 0),
      };
    }
    await call("Cluster/SetLimits", {
      changes,
      resets_quota: quota.isChanged() && quota.kind.value === "flags",
      resets_retention: history.isChanged() && history.kind.value === "flags",
    });
    toast("The limits are saved.");
  });
}
