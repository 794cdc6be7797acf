// The dialogs that create a tenant, change its limits and delete it.
//
// Every step of a deletion can be repeated, so deleting again resumes one that was interrupted.

import { LONG, call } from "../../api/client.js";
import { messageOf } from "../../api/error.js";
import { countKeys } from "../../api/keys.js";
import { decode, encode, fromLabel, label, prefixRange } from "../../lib/bytes.js";
import { counted } from "../../lib/format.js";
import { h } from "../../ui/dom.js";
import { toast } from "../../ui/feedback.js";
import { ask, checkbox, field, input } from "../../ui/form.js";
import { code } from "../../ui/parts.js";
import { typedName } from "./users.js";

const MIB = 2 ** 20;
/** @type {[keyof Api.TenantLimits, name: string, unit: number][]} */
const LIMITS = [
  ["bytes", "Size, MiB", MIB],
  ["history_bytes", "History, MiB", MIB],
  ["keys", "Keys", 1],
  ["leases", "Leases", 1],
  ["connections", "Connections per member", 1],
  ["watchers", "Watchers per member", 1],
  ["write_bytes_per_second", "Writes per member, MiB/s", MIB],
];

/** Only the limits that the user changes are sent. @param {Api.TenantLimits} [current] */
function limitFields(current) {
  const inputs = LIMITS.map(([key, name, unit]) => {
    const value = current ? Number(current[key]) / unit : "";
    const range = {
      min: unit === 1 ? 1 : 0,
      step: unit === 1 ? 1 : "any",
      required: Boolean(current),
    };
    return {
      key,
      name,
      unit,
      typed: input({ type: "number", placeholder: "Default", value, ...range }),
    };
  });
  /** @returns {Api.TenantLimits} */
  const read = () =>
    Object.fromEntries(
      inputs
        .filter(({ typed }) => typed.value !== typed.defaultValue)
        .map(({ key, name, unit, typed }) => {
          if (typed.valueAsNumber === 0) throw new Error(`${name} must be above 0.`);
          return [key, BigInt(Math.ceil(typed.valueAsNumber * unit)).toString()];
        }),
    );
  return {
    fields: h(
      "div",
      "row",
      inputs.map(({ name, typed }) => field(name, typed)),
    ),
    read,
  };
}

export function createTenant() {
  const [name, prefix] = [input({ required: true }), input({ class: "mono" })];
  const limits = limitFields();
  const fields = [
    field("Name", name, "The tenant gets a role with this name. Give that role to its users."),
    field("Prefix", prefix, "By default the name between two slashes."),
    limits.fields,
  ];
  return ask({ title: "Add a tenant", verb: "Add", isWide: true }, fields, () => {
    if (prefix.value.includes("*")) throw new Error("A prefix has no wildcard: leave out the *.");
    const chosen = limits.read();
    return call("Tenants/Change", {
      action: "CREATE",
      name: typedName(name),
      prefix: encode(fromLabel(prefix.value.trim())),
      // Otherwise a small tenant could still fill a small store with its history.
      limits: { history_bytes: chosen.bytes, ...chosen },
    });
  });
}

/** @param {Api.Tenant} tenant */
export function changeLimits({ name, limits }) {
  const { fields, read } = limitFields(limits);
  return ask({ title: `Limits of ${name}`, verb: "Save", isWide: true }, fields, async () => {
    if (Object.keys(read()).length === 0) return;
    await call("Tenants/Change", { action: "SET_LIMITS", name, limits: read() });
    toast("The limits are saved.");
  });
}

/** @param {string} name */
async function revokeLeases(name) {
  const revoked = new Set();
  for (;;) {
    const { lease_ids = [] } = await call("Tenants/List", { name });
    // While authentication is off, a lease that has ended stays in the list.
    const left = lease_ids.filter((ID) => !revoked.has(ID));
    if (left.length === 0) return;
    for (const ID of left) {
      await call("Lease/LeaseRevoke", { ID }).catch((error) => {
        if (!messageOf(error).includes("lease not found")) throw error;
      });
      revoked.add(ID);
    }
  }
}

/** @param {string} name @param {Bytes} prefix */
async function deleteWithKeys(name, prefix) {
  await call("Tenants/Change", { action: "BEGIN_DELETION", name });
  try {
    await call("KV/Txn", { success: [{ request_delete_range: prefixRange(prefix) }] }, LONG);
    await revokeLeases(name);
    if ((await countKeys(prefix)).keys > 0)
      throw new Error("root or a module still writes its keys");
    await call("Tenants/Change", { action: "FINISH_DELETION", name });
  } catch (cause) {
    const advice = "The tenant's writes stay refused. Delete it again to finish.";
    throw new Error(`${messageOf(cause)}. ${advice}`, { cause });
  }
}

/** @param {string} name */
async function readTenant(name) {
  const [tenant] = (await call("Tenants/List", { name })).tenants ?? [];
  if (!tenant) throw new Error("The tenant no longer exists.");
  return tenant;
}

/** @param {Api.Tenant} tenant */
export async function deleteTenant({ name }) {
  const { id, prefix, usage } = await readTenant(name);
  const { keys } = await countKeys(decode(prefix));
  const keeps = checkbox("Keep its keys, leases and role, without limits");
  const typed = input({ required: true, pattern: RegExp.escape(name) });
  const text = h(
    "p",
    "",
    `Deletes the role ${name}, `,
    h("strong", "", counted(keys, "key")),
    " under ",
    code(label(decode(prefix))),
    `, and ${counted(usage?.leases ?? 0, "lease")}. Its users remain, and so does what it has stored in modules.`,
  );
  const fields = [text, keeps.element, field("Type the tenant's name to confirm", typed)];
  return ask(
    { title: `Delete tenant ${name}`, verb: "Delete", kind: "danger" },
    fields,
    async () => {
      if ((await readTenant(name)).id !== id) {
        throw new Error("Nothing was deleted: this name now belongs to another tenant.");
      }
      if (keeps.box.checked)
        while ((await call("Tenants/Change", { action: "RELEASE", name })).more);
      else await deleteWithKeys(name, decode(prefix));
      toast(`The tenant ${name} is deleted.`);
    },
  );
}
