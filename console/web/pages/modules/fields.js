// The form for a module's grants, failure policy and settings, when it is installed and later.

import {
  decode,
  digestName,
  encode,
  fromLabel,
  fromText,
  label,
  readable,
} from "../../lib/bytes.js";
import { h } from "../../ui/dom.js";
import { checkbox, field, input, select, textarea } from "../../ui/form.js";
import { EXAMPLES } from "./parts.js";

const MIB = 1 << 20;
/** @type {[string, string][]} */
const POLICIES = [
  ["FAILURE_POLICY_REJECT", "Reject the request"],
  ["FAILURE_POLICY_IGNORE", "Go on without the module"],
  ["FAILURE_POLICY_DISABLE", "Reject, and disable it after repeated failures"],
];

/** @param {HTMLTextAreaElement} area */
const lines = (area) =>
  area.value
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);

/**
 * As `--allow-role`: the last colon separates the role from its procedures.
 * @param {string} line
 */
function parseRole(line) {
  const [, role, list = "*"] = /^(.*?)(?::([^:]*))?$/.exec(line) ?? [];
  const procedures = list.split(",").map((name) => name.trim());
  if (!role || procedures.includes(""))
    throw new Error(`Write ROLE or ROLE:PROCEDURE,… instead of ${line}`);
  return { role, procedures: procedures.includes("*") ? [] : procedures };
}

/** @param {{ role: string, procedures?: string[] }} permission */
function roleLine({ role, procedures }) {
  const list = procedures?.join(",") ?? (role.includes(":") ? "*" : "");
  return list === "" ? role : `${role}:${list}`;
}

/** @param {string} name @param {Api.ModuleSettings} settings */
function settingsFields(name, settings) {
  const budget = (/** @type {number} */ value) =>
    input({ type: "number", min: 0, step: "any", placeholder: "Default", value: value || "" });
  const old = readable(decode(settings.config));
  const config = textarea(old ?? "", {
    rows: 6,
    class: "mono",
    placeholder:
      old === undefined ? "Binary, and kept unless you type here" : EXAMPLES[name]?.config,
  });
  const roles = textarea((settings.permissions?.roles ?? []).map(roleLine).join("\n"), {
    rows: 2,
    class: "mono",
  });
  const mount = input({ class: "mono", placeholder: `/rpc/${name}/`, value: settings.mount ?? "" });
  const [fuel, queryFuel] = [settings.fuel, settings.query_fuel].map((it) =>
    budget(Number(it ?? 0)),
  );
  const memory = budget(Number(settings.memory_bytes ?? 0) / MIB);
  const warns = checkbox("Only warn when it would reject a request", settings.warn_only);
  const unrestricted = checkbox(
    "Let queries read keys that their caller may not",
    settings.unrestricted_queries,
  );
  const whole = (/** @type {number} */ value) => BigInt(Math.round(value)).toString();
  /** @returns {Api.ModuleSettings} */
  const read = () => ({
    config: encode(fromText(config.value)),
    permissions: { roles: lines(roles).map(parseRole) },
    mount: mount.value.trim(),
    fuel: whole(Number(fuel.value)),
    query_fuel: whole(Number(queryFuel.value)),
    memory_bytes: whole(Number(memory.value) * MIB),
    warn_only: warns.box.checked,
    unrestricted_queries: unrestricted.box.checked,
  });
  const initial = new Map(Object.entries(read()));
  // Only changes are sent: the server keeps the rest, and refuses some settings for older modules.
  const changes = () =>
    Object.entries(read()).filter(
      ([key, value]) => JSON.stringify(value) !== JSON.stringify(initial.get(key)),
    );
  return {
    config: field("Configuration", config),
    roles: field(
      "Roles that may call and query it",
      roles,
      "One per line, as ROLE or ROLE:PROCEDURE,… The root role always may.",
    ),
    mount: field("Mount", mount, "Optional. Any etcd client can call it under this key prefix."),
    warns: warns.element,
    advanced: [
      h(
        "div",
        "row",
        field("Fuel per entry", fuel),
        field("Fuel per query page", queryFuel),
        field("Memory, MiB", memory),
      ),
      unrestricted.element,
    ],
    read: () =>
      changes().length > 0
        ? /** @type {Api.ModuleSettings} */ (Object.fromEntries(changes()))
        : undefined,
  };
}

/** A module's settings as text, for comparing two versions. @param {Api.Module} [module] */
export function settingsText(module) {
  const { config, permissions, ...others } = module?.settings ?? {};
  const entries = [
    ["component", module && digestName(module.digest)],
    ["failure_policy", module?.failure_policy],
    ...(module?.grants ?? []).map((grant) => ["grant", label(decode(grant)) || "all keys"]),
    ...(permissions?.roles ?? []).map((role) => ["role", roleLine(role)]),
    ...Object.entries(others),
  ];
  return fromText(entries.map(([name, value]) => `${name}: ${value}\n`).join("")) + decode(config);
}

/**
 * @param {string} name @param {Api.Module} [module]
 * @returns {{ fields: HTMLElement[], read: () => Api.Activation }}
 */
export function activationForm(name, module) {
  const old = module?.grants ?? [];
  const grants = textarea(
    old
      .filter(Boolean)
      .map((it) => label(decode(it)))
      .join("\n"),
    { rows: 2, class: "mono" },
  );
  const all = checkbox("Grant all keys", old.includes(""));
  all.box.onchange = () => (grants.disabled = all.box.checked);
  grants.disabled = all.box.checked;
  const oldPolicy = module ? (module.failure_policy ?? POLICIES[2][0]) : POLICIES[0][0];
  const [policy, settings] = [
    select(POLICIES, oldPolicy),
    settingsFields(name, module?.settings ?? {}),
  ];
  const fields = [
    field(
      "Grants",
      grants,
      "The key prefixes that it may read, write and observe, one per line, such as /config/.",
    ),
    all.element,
    settings.config,
    settings.warns,
    settings.roles,
    settings.mount,
    h(
      "details",
      "",
      h("summary", "", "Failures and budgets"),
      h("div", "stack", field("When it fails", policy), settings.advanced),
    ),
  ];
  const read = () => {
    // The prefixes stay beside the grant of all keys, for when that is taken back.
    const chosen = lines(grants).map((line) => encode(fromLabel(line)));
    if (all.box.checked) chosen.push("");
    const isSame = JSON.stringify(chosen.toSorted()) === JSON.stringify(old.toSorted());
    return {
      grants: isSame ? undefined : chosen,
      replaces_grants: !isSame,
      failure_policy: policy.value === oldPolicy ? undefined : policy.value,
      settings: settings.read(),
    };
  };
  return { fields, read };
}
