// What the pages about modules share: status, totals, and examples for the standard modules.

import { decode, label } from "../../lib/bytes.js";
import { h } from "../../ui/dom.js";
import { badge, code, muted } from "../../ui/parts.js";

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

/** @param {Api.Module} module */
export function statusBadge(module) {
  const { removing, enabled, disabled_by_failures, failures } = module;
  if (removing) return badge("neutral", "Removing");
  if (disabled_by_failures) return badge("bad", "Disabled by failures");
  if (!enabled) return badge("neutral", "Disabled");
  if (!failures && module.missed_reactions) return badge("warn", "Missed reactions");
  return failures ? badge("warn", "Failing") : badge("good", "Active");
}

/** @param {Api.Module} module */
export function grantList({ grants = [] }) {
  if (grants.length === 0) return muted("No keys");
  return grants.map((grant) =>
    h("div", "", grant === "" ? "All keys" : code(label(decode(grant)))),
  );
}

/** @param {Api.ModuleWork[]} works @param {"runs" | "failures" | "fuel" | "time_us"} field */
export const total = (works, field) =>
  works.reduce((sum, work) => sum + Number(work[field] ?? 0), 0);
