// What a module implements, and what its hooks receive.

import type { Data } from "./data.ts";
import type { KeyValue } from "./kv.ts";

/** A call's position in the cluster's history. */
export interface Moment {
  /** The log index. In a query, that of the last applied entry. */
  index: number;
  /** Replicated time, which never decreases. Its epoch is arbitrary. */
  timeMs: number;
  /** The revision of the state that reads see. */
  revision: number;
}

/** The last argument of every hook. */
export interface Call<Config> {
  /** What `init` returned. */
  config: Config;
  moment: Moment;
  /**
   * For a procedure or query with a name such as `push/*`, what follows the first slash. Under a
   * mount, operators grant permissions by path, so act only on the resource that the path names.
   */
  path?: string;
}

export interface Query<Config> extends Call<Config> {
  /** The previous page's `next`, or empty. It comes from the client, so treat it as input. */
  cursor: Uint8Array;
}

/** One part of a query's result. */
export interface Page {
  body: Data;
  /** The cursor for the next page, of at most 64 KiB. Absent or empty after the last page. */
  next?: Data;
}

/**
 * A write that a client requests. A delete without `rangeEnd` covers one key, and an empty
 * `rangeEnd` covers every key from `key` on.
 */
export type Operation =
  | { kind: "put"; key: Uint8Array; value: Uint8Array; lease: bigint }
  | { kind: "delete"; key: Uint8Array; rangeEnd: Uint8Array | undefined };

/** A change to one key. */
export interface Event {
  key: Uint8Array;
  /** Undefined if the key was deleted. */
  current: KeyValue | undefined;
  /** Undefined if the key did not exist. */
  previous: KeyValue | undefined;
}

/**
 * The default export of `src/index.ts`. Hooks are synchronous, and reject a request by throwing a
 * `Rejection`. Every call starts from the memory that `init` left, so only its writes outlive it.
 */
export interface Module<Config = undefined> {
  /** The name under which the module is activated and called. */
  name: string;
  version: string;

  /**
   * Validates the operator's configuration, which is empty if there is none, and returns what
   * calls share. If it throws, the operator sees the message and nothing changes. It cannot use
   * keys, rows, leases, timers, the caller or the time.
   */
  init?: (config: Uint8Array) => Config;

  /** Procedures for `module call`. The writes of each form one revision. It may throw a `Wait`. */
  procedures?: Record<string, (argument: Uint8Array, call: Call<Config>) => Data | undefined>;

  /** Read-only procedures for `module query`. They run on one member, without a log entry. */
  queries?: Record<string, (argument: Uint8Array, query: Query<Config>) => Data | Page>;

  /** Inspects a request before it is applied, and may return warnings. It cannot write. */
  admit?: (operations: Operation[], call: Call<Config>) => string[] | undefined;

  /**
   * Receives an entry's changes, and may add writes to the same revision. It cannot reject. Many
   * changes come in several calls.
   */
  react?: (events: Event[], call: Call<Config>) => undefined;

  /** Handles a timer that is due. The timer has fired even if this throws. */
  onTimer?: (name: Uint8Array, payload: Uint8Array, call: Call<Config>) => undefined;

  /**
   * Runs once after a new version is activated, for example to migrate rows. It is called in steps,
   * each with the cursor that the previous one has returned, until it returns none. Each step is a
   * log entry like a timer's, and calls are served between them. An exception ends them.
   */
  onActivate?: (cursor: Uint8Array, call: Call<Config>) => Data | undefined;
}

/** Returns `module`. It lets TypeScript infer the types of the hooks' parameters. */
export function defineModule<Config = undefined>(module: Module<Config>): Module<Config> {
  return module;
}
