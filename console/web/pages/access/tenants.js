// The table of tenants: the state of each, and what it uses of its limits.

import { call } from "../../api/client.js";
import { Code, hasCode } from "../../api/error.js";
import { decode, label } from "../../lib/bytes.js";
import { count, size } from "../../lib/format.js";
import { h } from "../../ui/dom.js";
import { badge, card, code, muted, notice, row, state, table } from "../../ui/parts.js";
import { changeLimits, createTenant, deleteTenant } from "./tenant-changes.js";
import { change } from "./users.js";

/** @import { Column } from "../../ui/parts.js" */

/** @type {Column[]} */
const COLUMNS = ["Tenant", "Usage", ["Actions", "controls"]];
/** @type {[keyof Api.TenantAmounts, name: string, format: typeof count][]} */
const AMOUNTS = [
  ["bytes", "Size", size],
  ["history_bytes", "History", size],
  ["keys", "Keys", count],
  ["leases", "Leases", count],
];
/** The part of a limit from which a tenant counts as nearly full, as in `instarctl doctor`. */
const NEARLY_FULL = 0.8;

/** @param {Api.Tenant} tenant @param {keyof Api.TenantAmounts} name */
const share = ({ usage, limits }, name) => Number(usage?.[name] ?? 0) / Number(limits?.[name]);

/** As `instarctl tenant list` has it. @param {Api.Tenant} tenant */
function stateOf(tenant) {
  if (tenant.is_deleting) return badge("warn", "Deleting");
  if (tenant.is_counting) return badge("neutral", "Counting");
  if (AMOUNTS.some(([name]) => share(tenant, name) >= 1)) return badge("bad", "Full");
  const wasRefused = tenant.members?.some(({ refusals }) => refusals);
  return wasRefused ? badge("warn", "Refused") : badge("good", "Active");
}

/** @param {Api.Tenant} tenant */
function usage(tenant) {
  const amounts = AMOUNTS.map(([name, title, format]) => {
    const [used, part] = [format(tenant.usage?.[name]), share(tenant, name)];
    const shown = part >= NEARLY_FULL ? badge(part >= 1 ? "bad" : "warn", used) : used;
    return h(
      "div",
      "whole",
      muted(`${title} `),
      shown,
      muted(` of ${format(tenant.limits?.[name])}`),
    );
  });
  const refusals = (tenant.members ?? []).flatMap(({ member, refusals = [] }) =>
    refusals.map((it) =>
      h(
        "div",
        "hint",
        `Refused recently on ${member}: ${count(it.count)} at the limit ${it.limit}`,
      ),
    ),
  );
  return [amounts, refusals];
}

/** Returns nothing if the state machine has no tenants. @param {AbortSignal} signal */
export function listTenants(signal) {
  return call("Tenants/List", { with_status: true }, { signal }).catch((error) => {
    if (hasCode(error, Code.Unimplemented)) return undefined;
    throw error;
  });
}

/** @param {Api.Tenants} listed */
export function tenantsCard({ tenants = [], is_enforced }) {
  const rows = tenants.map((tenant) => {
    const { name } = tenant;
    const prefix = h("div", "", code(label(decode(tenant.prefix))));
    const actions = [
      !tenant.is_deleting && change("Limits", () => changeLimits(tenant), name),
      change("Delete", () => deleteTenant(tenant), `tenant ${name}`, "risky"),
    ];
    return row(COLUMNS, name, [
      [h("strong", "", name), prefix, stateOf(tenant)],
      usage(tenant),
      actions,
    ]);
  });
  const none = state(
    "user",
    "No tenants",
    "A tenant is a prefix with a role and limits of its own.",
  );
  const idle =
    rows.length > 0 &&
    !is_enforced &&
    h("div", "body", notice("warn", "While authentication is off, nothing is counted or limited"));
  const content = rows.length > 0 ? table("Tenants", COLUMNS, rows) : none;
  return card("Tenants", change("Add tenant", createTenant), idle, content);
}
