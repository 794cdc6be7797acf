// The steps of a script, and how scripts are read.

import { type Data, type Level, parseJson, Rejection, text } from "instar-sdk";

interface Range {
  start?: string;
  end?: string;
  limit?: number;
  keys_only?: boolean;
}

/** A `lease` is "granted", or the digits of an ID. */
export type Step =
  | { op: "get" | "delete" | "add" | "row_get" | "row_delete"; key: string }
  | ({ op: "range" | "delete_range" | "row_scan" | "row_delete_range" } & Range)
  | { op: "put" | "row_put"; key: string; value?: string; lease?: string }
  | { op: "grant"; ttl: number }
  | { op: "revoke"; lease: string }
  | { op: "timer_set"; name: string; after_ms?: number; every_ms?: number; payload?: unknown }
  | { op: "timer_cancel"; name: string }
  | { op: "random"; length: number }
  | { op: "log" | "warn" | "reject"; message?: string; level?: Level }
  | { op: "grow"; mib: number }
  | { op: "page"; of: number }
  | { op: "repeat"; times: number; steps: Step[] }
  | { op: "caller" | "wall_time" | "fuel_left" | "moment" | "config" | "init_results" }
  | { op: "input" | "count" | "spin" | "trap" };

/** Lease IDs become strings first, because a number cannot hold 64 bits. */
function parse(json: Data): unknown {
  return parseJson(text(json).replace(/("lease":\s*)(-?\d+)/g, '$1"$2"'));
}

export function parseSteps(json: Data): Step[] {
  const steps = parse(json);
  if (!Array.isArray(steps)) throw Rejection.invalidArgument("expected a list of steps");
  return steps as Step[];
}

/** Parses an object that has no other fields than `defaults`. */
export function parseFields<T extends object>(json: Data, defaults: T): T {
  const given = json.length > 0 ? parse(json) : null;
  if (typeof given !== "object") throw Rejection.invalidArgument("expected an object");
  const unknown = Object.keys(given ?? {}).find((field) => !Object.hasOwn(defaults, field));
  if (unknown !== undefined) throw Rejection.invalidArgument(`unknown field \`${unknown}\``);
  return { ...defaults, ...given };
}
