// Runs the steps of a script and collects their results. Fields are in alphabetical order, as
// the Rust module prints them.

import {
  context,
  type KeyValue,
  kv,
  lease,
  log,
  type Moment,
  parseJson,
  Refusal,
  Rejection,
  store,
  text,
  timer,
} from "instar-sdk";

import type { Step } from "./step.ts";

/** What `init` leaves for the steps. */
export interface Configured {
  text: string;
  initResults: unknown[];
  heapCounter: number;
}

const NO_LIMIT = 0xffff_ffff;
let staticCounter = 0;
const grown: Uint8Array[] = [];

export class Script {
  cursor = "";
  next = "";
  readonly results: unknown[] = [];
  readonly warnings: string[] = [];

  readonly #config: Configured;
  readonly #moment: Moment;
  /** Describes the hook's arguments. That costs fuel, so it is done only on request. */
  readonly #input: () => unknown;
  #granted = 0n;
  #round = 0;

  constructor(call: { config: Configured; moment: Moment }, input: () => unknown) {
    this.#config = call.config;
    this.#moment = call.moment;
    this.#input = input;
  }

  run(steps: Step[]): void {
    for (const step of steps) this.results.push(this.#outcome(step));
  }

  /** Replaces the placeholders in a key or a name. */
  expand(key: string): string {
    if (!key.includes("{")) return key;
    const digits = (number: number) => String(number).padStart(8, "0");
    const dated = key.replaceAll("{index}", digits(this.#moment.index));
    return dated.replaceAll("{i}", digits(this.#round));
  }

  #outcome(step: Step): unknown {
    try {
      return this.#dataStep(step) ?? null;
    } catch (error) {
      if (error instanceof Refusal) return { refusal: error.reason };
      throw error;
    }
  }

  #dataStep(step: Step): unknown {
    switch (step.op) {
      case "get":
        return keyValue(kv.get(this.expand(step.key)));
      case "range": {
        const options = { limit: step.limit ?? NO_LIMIT, keysOnly: step.keys_only };
        return kv.range(step.start ?? "", step.end ?? "", options).map(keyValue);
      }
      case "put":
        return kv.put(this.expand(step.key), this.#orResults(step.value), this.#lease(step.lease));
      case "delete":
        return kv.delete(this.expand(step.key));
      case "delete_range":
        return kv.deleteRange(step.start ?? "", step.end ?? "", step.limit);
      case "add":
        return add(this.expand(step.key));
      case "row_get": {
        const value = store.get(this.expand(step.key));
        return value && text(value);
      }
      case "row_scan": {
        const rows = store.scan(step.start ?? "", step.end ?? "", step.limit);
        return rows.map(({ key, value }) => [text(key), text(value)]);
      }
      case "row_put":
        return store.put(this.expand(step.key), this.#orResults(step.value));
      case "row_delete":
        return store.delete(this.expand(step.key));
      case "row_delete_range":
        return store.deleteRange(step.start ?? "", step.end ?? "", step.limit);
      case "grant":
        this.#granted = lease.grant(step.ttl);
        return exact(this.#granted);
      case "revoke":
        return lease.revoke(this.#lease(step.lease));
      case "timer_set": {
        const given = step.payload ?? "";
        return timer.set(this.expand(step.name), {
          afterMs: Math.min(step.after_ms ?? 0, Number.MAX_SAFE_INTEGER),
          everyMs: Math.min(step.every_ms ?? 0, Number.MAX_SAFE_INTEGER),
          payload: typeof given === "string" ? given : JSON.stringify(given),
        });
      }
      case "timer_cancel":
        return timer.cancel(this.expand(step.name));
      default:
        return this.#otherStep(step);
    }
  }

  #otherStep(step: Step): unknown {
    switch (step.op) {
      case "caller":
        return caller();
      case "wall_time":
        return context.wallTimeMs();
      case "fuel_left":
        return context.fuelLeft();
      case "random":
        return (context.random(step.length) as Uint8Array & { toHex(): string }).toHex();
      case "log":
        return log[step.level ?? "info"](this.#orResults(step.message));
      case "warn":
        return void this.warnings.push(this.#orResults(step.message));
      case "moment": {
        const { index, revision, timeMs } = this.#moment;
        return { index, revision, time_ms: timeMs };
      }
      case "config":
        return this.#config.text;
      case "init_results":
        return this.#config.initResults;
      case "input":
        return this.#input();
      case "count":
        return [++staticCounter, ++this.#config.heapCounter];
      case "grow":
        for (let mib = 0; mib < step.mib; mib++) grown.push(new Uint8Array(1 << 20).fill(1));
        return null;
      case "page": {
        const number = Number(parseJson(this.cursor || "0"));
        if (number < step.of - 1) this.next = String(number + 1);
        return number;
      }
      case "repeat":
        return this.#repeat(step.times, step.steps);
      case "spin":
        for (;;) staticCounter++;
      case "trap":
        throw new Error("on demand");
      case "reject":
        throw Rejection.failedPrecondition(this.#orResults(step.message));
      default:
        throw Rejection.invalidArgument(`unknown step ${JSON.stringify(step)}`);
    }
  }

  #repeat(times: number, steps: Step[]): unknown[] {
    let results: unknown[] = [];
    for (let round = 0; round < times; round++) {
      this.#round = round;
      results = steps.map((step) => this.#outcome(step));
      if (results.some((result) => result instanceof Object && "refusal" in result)) break;
    }
    return results;
  }

  #lease(given: string | undefined): bigint {
    return given === "granted" ? this.#granted : BigInt(given ?? 0);
  }

  #orResults(given: string | undefined): string {
    return given ?? JSON.stringify(this.results);
  }
}

/** A value that `JSON.stringify` prints as a number with all its digits. */
export function exact(number: bigint): unknown {
  return (JSON as JSON & { rawJSON(text: string): unknown }).rawJSON(String(number));
}

export function keyValue(found: KeyValue | undefined): unknown {
  if (!found) return null;
  return {
    create_revision: found.createRevision,
    key: text(found.key),
    lease: exact(found.lease),
    mod_revision: found.modRevision,
    value: text(found.value),
    version: found.version,
  };
}

function add(key: string): number {
  const before = parseJson(kv.get(key)?.value ?? "0");
  if (typeof before !== "number") throw Rejection.invalidArgument(`${key} holds no number`);
  kv.put(key, String(before + 1));
  return before + 1;
}

function caller(): unknown {
  const actor = context.caller();
  switch (actor.kind) {
    case "anonymous":
      return "anonymous";
    case "user":
      return { user: { name: actor.name, roles: actor.roles } };
    case "lease-expiry":
      return "lease_expiry";
    case "timer":
      return { timer: actor.module };
  }
}
