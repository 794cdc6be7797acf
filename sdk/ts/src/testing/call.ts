// The imports for one call on the test host, with the grants and limits of a cluster.

import { createHash } from "node:crypto";

import type { Actor } from "../context.ts";
import { Refusal } from "../errors.ts";
import { type Imports, READ_LIMIT } from "../host.ts";
import type { KeyValue } from "../kv.ts";
import type { Level } from "../log.ts";
import type { Row } from "../store.ts";
import type { Grants, State, Write } from "./state.ts";
import { id, Table } from "./table.ts";

const WRITES = 10_000;
const WRITE_BYTES = 8 << 20;
const LEASES = 100;
const TIMER_BYTES = 4 << 10;
const TIMER_INTERVAL_MS = 10;
const RANDOM_BYTES = 64 << 10;

export interface LogLine {
  level: Level;
  message: string;
}

export interface Environment {
  hook: "init" | "call" | "query" | "admit" | "react" | "onTimer";
  /** The call changes its rows, timers and leases directly. */
  state: State;
  /** The keys before the entry. */
  keys: Table<KeyValue>;
  grants: Grants;
  caller: Actor;
  index: number;
  timeMs: number;
  wallTimeMs: number;
  fuel: number;
  logs: LogLine[];
}

/** Values are copied in both directions, as they are between Wasm and a real host. */
export class TestCall implements Imports {
  /** The host applies these two after the call. */
  readonly writes = new Table<Write>();
  readonly revoked = new Set<bigint>();

  readonly #environment: Environment;
  readonly #keys: Table<KeyValue>;
  readonly #used = { bytes: 0, leases: 0, random: 0 };
  /** A name that is written twice counts once. */
  readonly #written = { keys: new Set<string>(), rows: new Set<string>(), timers: new Set<string>() };

  constructor(environment: Environment) {
    this.#environment = environment;
    this.#keys = new Table(environment.keys);
  }

  /** The environment, for the imports that `init` may not use. */
  get #entry(): Environment {
    if (this.#environment.hook !== "init") return this.#environment;
    throw new Error("init can only log, and get random bytes and the fuel left");
  }

  #checkWritable(): void {
    if (["admit", "query"].includes(this.#entry.hook)) throw new Refusal("read-only");
  }

  #charge(kind: "keys" | "rows" | "timers", names: Uint8Array[], valueBytes = 0): void {
    const { keys, rows, timers } = this.#written;
    const added = names.map(id).filter((name) => !this.#written[kind].has(name));
    const count = added.length + (kind === "keys" ? keys.size : rows.size + timers.size);
    const bytes = names.reduce((sum, it) => sum + it.length, this.#used.bytes + valueBytes);
    if (count > WRITES || bytes > WRITE_BYTES) throw new Refusal("too-much");
    for (const name of added) this.#written[kind].add(name);
    this.#used.bytes = bytes;
  }

  #checkKey(key: Uint8Array): void {
    if (key.length === 0) throw new Refusal("no-key");
    if (!this.#entry.grants.has(key)) throw new Refusal("not-granted");
  }

  #range(start: Uint8Array, end: Uint8Array, limit: number): KeyValue[] {
    if (!this.#entry.grants.contain(start, end)) throw new Refusal("not-granted");
    return this.#keys.range(start, end).slice(0, limit);
  }

  #deleteKeys(keys: Uint8Array[]): number {
    this.#charge("keys", keys);
    for (const key of keys) {
      this.#keys.delete(key);
      this.writes.set({ key: copy(key), lease: 0n });
    }
    return keys.length;
  }

  #deleteRows(keys: Uint8Array[]): number {
    this.#checkWritable();
    this.#charge("rows", keys);
    for (const key of keys) this.#entry.state.rows.delete(key);
    return keys.length;
  }

  kvGet(key: Uint8Array): KeyValue | undefined {
    this.#checkKey(key);
    return structuredClone(this.#keys.get(key));
  }

  kvRange(start: Uint8Array, end: Uint8Array, limit: number, keysOnly: boolean): KeyValue[] {
    const found = structuredClone(this.#range(start, end, Math.min(limit, READ_LIMIT)));
    return keysOnly ? found.map((it) => ({ ...it, value: new Uint8Array(), lease: 0n })) : found;
  }

  kvPut(key: Uint8Array, value: Uint8Array, lease: bigint): void {
    this.#checkKey(key);
    this.#checkWritable();
    this.#charge("keys", [key], value.length);
    const write = { key: copy(key), value: copy(value), lease };
    this.writes.set(write);
    this.#keys.set({ ...write, createRevision: 0, modRevision: 0, version: 0 });
  }

  kvDelete(key: Uint8Array): void {
    this.#checkKey(key);
    this.#checkWritable();
    this.#deleteKeys([key]);
  }

  kvDeleteRange(start: Uint8Array, end: Uint8Array, limit: number): number {
    const keys = this.#range(start, end, limit).map((it) => it.key);
    this.#checkWritable();
    return this.#deleteKeys(keys);
  }

  storeGet(key: Uint8Array): Uint8Array | undefined {
    return structuredClone(this.#entry.state.rows.get(key)?.value);
  }

  storeScan(start: Uint8Array, end: Uint8Array, limit: number): Row[] {
    const rows = this.#entry.state.rows.range(start, end);
    return structuredClone(rows.slice(0, Math.min(limit, READ_LIMIT)));
  }

  storePut(key: Uint8Array, value: Uint8Array): void {
    this.#checkWritable();
    this.#charge("rows", [key], value.length);
    this.#entry.state.rows.set({ key: copy(key), value: copy(value) });
  }

  storeDelete(key: Uint8Array): void {
    this.#deleteRows([key]);
  }

  storeDeleteRange(start: Uint8Array, end: Uint8Array, limit: number): number {
    const rows = this.#entry.state.rows.range(start, end).slice(0, limit);
    return this.#deleteRows(rows.map((it) => it.key));
  }

  #chargeLease(): void {
    if (this.#used.leases === LEASES) throw new Refusal("too-much");
    this.#used.leases += 1;
  }

  leaseGrant(ttlSeconds: number): bigint {
    this.#checkWritable();
    this.#chargeLease();
    return this.#entry.state.grantLease(this.#entry.timeMs + 1000 * ttlSeconds);
  }

  leaseRevoke(lease: bigint): void {
    const { hook, state, keys, grants } = this.#entry;
    if (hook !== "call" && hook !== "onTimer") throw new Refusal("read-only");
    if (!state.leases.has(lease) || this.revoked.has(lease)) throw new Refusal("not-found");
    if (keys.all().some((it) => it.lease === lease && !grants.has(it.key))) {
      throw new Refusal("not-granted");
    }
    this.#chargeLease();
    this.revoked.add(lease);
  }

  timerSet(name: Uint8Array, afterMs: number, everyMs: number, payload: Uint8Array): void {
    this.#checkWritable();
    if (Math.max(name.length, payload.length) > TIMER_BYTES) throw new Refusal("too-much");
    this.#charge("timers", [name], payload.length);
    this.#entry.state.timers.set({
      key: copy(name),
      dueMs: this.#entry.timeMs + afterMs,
      everyMs: everyMs && Math.max(everyMs, TIMER_INTERVAL_MS),
      payload: copy(payload),
    });
  }

  timerCancel(name: Uint8Array): void {
    this.#checkWritable();
    this.#charge("timers", [name]);
    this.#entry.state.timers.delete(name);
  }

  caller(): Actor {
    return structuredClone(this.#entry.caller);
  }

  wallTimeMs(): number {
    return this.#entry.wallTimeMs;
  }

  random(length: number): Uint8Array {
    const hash = createHash("shake256", { outputLength: Math.min(length, RANDOM_BYTES) });
    const { hook, index } = this.#environment;
    return copy(hash.update(`${hook} ${index} ${this.#used.random++}`).digest());
  }

  fuelLeft(): number {
    return this.#environment.fuel;
  }

  log(level: Level, message: string): void {
    this.#environment.logs.push({ level, message });
  }
}

/** Unlike `slice`, this also copies one of Node's buffers. */
export function copy(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes);
}
