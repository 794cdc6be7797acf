// What the pages about modules share: status, totals, and examples for the standard modules.

import { call } from "../../api/client.js";
import { decode, label } from "../../lib/bytes.js";
import { withFieldNames } from "../../lib/messages.js";
import { h } from "../../ui/dom.js";
import { badge, card, code, link, muted, state } from "../../ui/parts.js";

/**
 * Placeholders for the forms.
 * @type {Record<string, { config?: string, procedure?: string, argument?: string } | undefined>}
 */
export const EXAMPLES = {
  "audit": {
    config: "max_records: 100000\nvalues: true",
    procedure: "list",
    argument: '{"limit": 10}',
  },
  "counter": { procedure: "add", argument: '{"key": "/counters/hits", "by": 1}' },
  "policy": {
    config: "rules:\n  - name: replicas\n    prefix: /config/\n    cel: object.replicas <= 5",
  },
  "queue": { procedure: "push", argument: '{"queue": "mail", "body": {}}' },
  "quota": { config: "quotas:\n  - prefix: /teams/\n    max_keys: 1000", procedure: "usage" },
  "rate-limit": {
    config: "buckets:\n  - rate: 100\n    per: 1m",
    procedure: "take",
    argument: '{"key": "api"}',
  },
  "search": { procedure: "find", argument: '{"prefix": "/services/", "where": "replicas > 1"}' },
  "ttl": { config: "rules:\n  - prefix: /sessions/\n    ttl: 30m", procedure: "adopt" },
};

/** The standard modules that keep only private rows, and so work without a grant. */
const KEYLESS = ["queue", "rate-limit"];

/** @param {Api.Module} module */
export const lacksGrants = ({ name, grants = [], usage }) =>
  grants.length === 0 && !KEYLESS.includes(name) && !usage?.contents?.private_rows;

/** @param {Api.Modules} listed @param {Api.Base64 | undefined} digest */
export const componentOf = ({ components = [] }, digest) =>
  components.find((it) => it.digest === digest);

export const missing = () =>
  card("", "", state("module", "The module is not installed", link("#/modules", "All modules")));

/** @param {string} name @param {AbortSignal} signal */
export async function find(name, signal) {
  const listed = await call("Module/List", {}, { signal });
  return { listed, module: listed.modules?.find((it) => it.name === name) };
}

/**
 * Waits for a call that changes a module's settings, and names fields instead of flags in its error.
 * @template T @param {Promise<T>} response
 */
export function forForm(response) {
  return response.catch((error) => {
    if (error instanceof Error) error.message = withFieldNames(error.message);
    throw error;
  });
}

/** @param {Api.Module} module */
export function statusBadge(module) {
  const { removing, enabled, disabled_by_failures, failures } = module;
  if (removing) return badge("neutral", "Removing");
  if (disabled_by_failures) return badge("bad", "Disabled by failures");
  if (!enabled) return badge("neutral", "Disabled");
  if (module.activation_failure) return badge("bad", "Activation failed");
  if (failures) return badge("warn", "Failing");
  if (module.missed_reactions) return badge("warn", "Missed reactions");
  if (module.activating) return badge("info", "Activating");
  if (lacksGrants(module)) return badge("warn", "Sees no keys");
  return module.settings?.warn_only ? badge("warn", "Only warns") : badge("good", "Active");
}

/** @param {Api.Module} module */
export function grantList({ grants = [] }) {
  if (grants.length === 0) return muted("No keys");
  if (grants.includes("")) return "All keys";
  return grants.map((grant) => h("div", "", code(label(decode(grant)))));
}

/** @param {Api.ModuleWork[]} works @param {"runs" | "failures" | "fuel" | "time_us"} field */
export const total = (works, field) =>
  works.reduce((sum, work) => sum + Number(work[field] ?? 0), 0);
