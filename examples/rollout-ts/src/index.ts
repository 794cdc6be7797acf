// Feature flags that are rolled out in steps. The value of `/flags/NAME` is the percentage of
// users who have the flag.
//
//   echo '{"step": 10}' > config.json
//   instarctl module deploy --grant /flags/ --config config.json
//   instarctl put /flags/dark-mode 5
//   instarctl module call rollout start '{"flag": "dark-mode", "everyMs": 60000}'
//   instarctl module query rollout enabled alice

import { concat, defineModule, kv, parseJson, Rejection, text, timer } from "instar-sdk";

const PREFIX = "/flags/";
const DEFAULT_STEP = 10;
/** The flags that one page of `enabled` covers. */
const PAGE_FLAGS = 100;

function fields(json: Uint8Array): Record<string, unknown> {
  const parsed = parseJson(json);
  if (typeof parsed === "object" && parsed !== null) return { ...parsed };
  throw Rejection.invalidArgument("expected a JSON object");
}

function isBetween(value: unknown, min: number, max: number): value is number {
  return typeof value === "number" && Number.isInteger(value) && value >= min && value <= max;
}

function percentage(key: Uint8Array): number | undefined {
  const found = kv.get(key);
  return found && Number(text(found.value));
}

/** Assigns a number from 0 to 99 with the FNV-1a hash, so a user keeps a flag as it grows. */
function bucket(key: Uint8Array, user: Uint8Array): number {
  const mix = (hash: number, byte: number) => Math.imul(hash ^ byte, 0x01000193);
  return (concat(key, "\0", user).reduce(mix, 0x811c9dc5) >>> 0) % 100;
}

export default defineModule({
  name: "rollout",
  version: "0.1.0",

  init(config) {
    const { step = DEFAULT_STEP } = config.length > 0 ? fields(config) : {};
    if (!isBetween(step, 1, 100)) throw new Error("step must be an integer from 1 to 100");
    return { step };
  },

  /** Rejects a value that is not a percentage, and warns about an increase of over one step. */
  admit(operations, { config }) {
    const warnings = [];
    for (const operation of operations) {
      if (operation.kind !== "put") continue;
      const [key, value] = [text(operation.key), text(operation.value)];
      if (!/^(100|\d\d?)$/.test(value)) {
        throw Rejection.invalidArgument(`${key} must be an integer from 0 to 100`);
      }
      const before = percentage(operation.key) ?? 0;
      if (Number(value) - before > config.step) {
        warnings.push(`${key} jumps from ${before}% to ${value}%`);
      }
    }
    return warnings;
  },

  procedures: {
    /** Raises a flag by one step per interval, until it is at 100% or deleted. */
    start(argument) {
      const { flag, everyMs } = fields(argument);
      if (typeof flag !== "string" || !isBetween(everyMs, 10, Number.MAX_SAFE_INTEGER)) {
        throw Rejection.invalidArgument('expected {"flag": NAME, "everyMs": 10 or more}');
      }
      const key = PREFIX + flag;
      if (!kv.get(key)) kv.put(key, "0");
      timer.set(key, { afterMs: everyMs, everyMs });
    },

    /** Leaves the flag that the argument names at its current percentage. */
    stop(flag) {
      timer.cancel(concat(PREFIX, flag));
    },
  },

  onTimer(key, _payload, { config }) {
    const before = percentage(key);
    if (before !== undefined) kv.put(key, String(Math.min(before + config.step, 100)));
    if (before === undefined || before + config.step >= 100) {
      timer.cancel(key);
      console.info(`the rollout of ${text(key)} ended at ${new Date().toISOString()}`);
    }
  },

  queries: {
    /** Lists the flags of the user that the argument names, as one JSON array per page. */
    enabled(user, { cursor }) {
      const names = [];
      let seen = 0;
      for (const { key, value } of kv.scan(PREFIX, cursor)) {
        if (seen++ === PAGE_FLAGS) return { body: JSON.stringify(names), next: key };
        if (bucket(key, user) < Number(text(value))) names.push(text(key).slice(PREFIX.length));
      }
      return JSON.stringify(names);
    },
  },
});
