// The table of roles, and the dialogs that change their permissions.

import { call } from "../../api/client.js";
import {
  decode,
  encode,
  fromLabel,
  label,
  nameLabel,
  prefixEnd,
  prefixRange,
} from "../../lib/bytes.js";
import { h } from "../../ui/dom.js";
import { ask, confirmDanger, field, input, select } from "../../ui/form.js";
import { badge, card, code, muted, row, state, table } from "../../ui/parts.js";
import { change, typedName } from "./users.js";

/**
 * @import { Column } from "../../ui/parts.js"
 * @typedef {{ name: string, permissions: Api.Permission[] }} Role
 */

/** @type {Column[]} */
const COLUMNS = ["Role", "Permissions", ["Actions", "controls"]];
/** @type {Record<string, string>} */
const ACCESS = { READ: "Read", WRITE: "Write", READWRITE: "Read and write" };

/** @param {Api.Permission} permission @returns {[kind: string, keys: string]} */
function extent(permission) {
  const [key, end] = [decode(permission.key), decode(permission.range_end)];
  if (end === "") return ["key", label(key)];
  if (end === "\0") return key <= "\0" ? ["all keys", ""] : ["keys from", label(key)];
  return end === prefixEnd(key)
    ? ["prefix", label(key)]
    : ["range", `[${label(key)}, ${label(end)})`];
}

function addRole() {
  const name = input({ required: true });
  return ask({ title: "Add a role", verb: "Add" }, field("Name", name), () =>
    call("Auth/RoleAdd", { name: typedName(name) }),
  );
}

/** @param {string} name */
function grant(name) {
  const access = select(Object.entries(ACCESS));
  const kind = select([
    ["prefix", "Keys with a prefix"],
    ["key", "One key"],
    ["range", "A range of keys"],
    ["all", "All keys"],
  ]);
  const [key, end] = [
    input({ required: true, class: "mono" }),
    input({ required: true, class: "mono" }),
  ];
  const [keyField, endField] = [
    field("Key or prefix", key),
    field("End of the range, exclusive", end),
  ];
  const adapt = () => {
    keyField.hidden = key.disabled = kind.value === "all";
    endField.hidden = end.disabled = kind.value !== "range";
  };
  kind.onchange = adapt;
  adapt();
  const fields = [h("div", "row", field("Access", access), field("To", kind)), keyField, endField];
  return ask({ title: `Grant to ${name}`, verb: "Grant" }, fields, () => {
    const first = kind.value === "all" ? "" : fromLabel(key.value);
    const explicit = {
      key: encode(first),
      range_end: kind.value === "range" ? encode(fromLabel(end.value)) : "",
    };
    if (kind.value === "range" && fromLabel(end.value) <= first && fromLabel(end.value) !== "\0") {
      throw new Error("The end of the range must come after its start.");
    }
    const range = ["prefix", "all"].includes(kind.value) ? prefixRange(first) : explicit;
    return call("Auth/RoleGrantPermission", { name, perm: { permType: access.value, ...range } });
  });
}

/** @param {string} role @param {Api.Permission} permission @param {Api.Tenant} [tenant] */
function permissionLine(role, permission, tenant) {
  const { key, range_end, permType = "READ" } = permission;
  const [kind, keys] = extent(permission);
  const text = [
    `${role} loses its access to ${kind} `,
    code(keys),
    ".",
    tenant?.prefix === key && " The tenant's users can then no longer use its keys.",
  ];
  const revoke = () =>
    confirmDanger("Revoke permission", "Revoke", text, () =>
      call("Auth/RoleRevokePermission", { role, key, range_end }),
    );
  return h(
    "div",
    "actions",
    badge("info", ACCESS[permType]),
    muted(kind),
    code(keys),
    change("Revoke", revoke, `${kind} ${keys} from ${role}`, "link"),
  );
}

/** @param {Role[]} roles @param {Api.Tenant[]} tenants */
export function rolesCard(roles, tenants) {
  const rows = roles.map(({ name, permissions }) => {
    const tenant = tenants.find((it) => it.name === name);
    const remove = () =>
      confirmDanger(`Delete role ${name}`, "Delete", "Its users lose its permissions.", () =>
        call("Auth/RoleDelete", { role: name }),
      );
    const lines =
      permissions.length > 0
        ? permissions.map((it) => permissionLine(name, it, tenant))
        : muted(name === "root" ? "Everything" : "None");
    const actions = [
      name !== "root" && change("Grant", () => grant(name), name),
      // A tenant's role is deleted with the tenant.
      name !== "root" && !tenant && change("Delete", remove, `role ${name}`, "risky"),
    ];
    const title = [h("strong", "", nameLabel(name)), tenant && [" ", badge("info", "Tenant")]];
    return row(COLUMNS, name, [title, h("div", "lines", lines), actions]);
  });
  const none = state(
    "lock",
    "No roles yet",
    "A role allows reading or writing a key, a prefix or a range.",
  );
  return card(
    "Roles",
    change("Add role", addRole),
    rows.length > 0 ? table("Roles", COLUMNS, rows) : none,
  );
}
