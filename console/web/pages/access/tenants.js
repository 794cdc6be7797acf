// The table of tenants: what each uses of its limits.

import { call } from "../../api/client.js";
import { Code, hasCode } from "../../api/error.js";
import { decode, label } from "../../lib/bytes.js";
import { count, size } from "../../lib/format.js";
import { h } from "../../ui/dom.js";
import { badge, card, code, muted, row, table } from "../../ui/parts.js";

/** @import { Column } from "../../ui/parts.js" */

/** @type {Column[]} */
const COLUMNS = ["Tenant", "Prefix", "Size", "History", "Keys", "Leases"];
/** The part of a limit from which a tenant counts as nearly full, as in `instarctl doctor`. */
const NEARLY_FULL = 0.8;

/** @param {Api.Tenant} tenant @param {keyof Api.TenantAmounts} name @param {typeof count} format */
function used(tenant, name, format) {
  const [amount, limit] = [Number(tenant.usage?.[name] ?? 0), Number(tenant.limits?.[name] ?? 0)];
  const text = format(amount);
  return [
    amount >= NEARLY_FULL * limit ? badge("warn", text) : text,
    muted(` of ${format(limit)}`),
  ];
}

/** Returns nothing if the cluster has no tenants. @param {AbortSignal} signal */
export async function tenantsCard(signal) {
  const listed = await call("Tenants/List", {}, { signal }).catch((error) => {
    if (hasCode(error, Code.Unimplemented)) return undefined;
    throw error;
  });
  const rows = (listed?.tenants ?? []).map((tenant) =>
    row(COLUMNS, tenant.name, [
      [
        h("strong", "", tenant.name),
        tenant.is_deleting && badge("warn", "Deleting"),
        tenant.is_counting && muted(" (counting)"),
      ],
      code(label(decode(tenant.prefix))),
      used(tenant, "bytes", size),
      used(tenant, "history_bytes", size),
      used(tenant, "keys", count),
      used(tenant, "leases", count),
    ]),
  );
  return rows.length > 0 && card("Tenants", "", table("Tenants", COLUMNS, rows));
}
