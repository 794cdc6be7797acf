// The functions that a module imports. The Wasm runtime and the test host both implement them.
// A refusal is thrown as a `Refusal`.

import type { Actor } from "./context.ts";
import type { KeyValue } from "./kv.ts";
import type { Level } from "./log.ts";
import type { Row } from "./store.ts";

export interface Imports {
  kvGet(key: Uint8Array): KeyValue | undefined;
  kvRange(start: Uint8Array, end: Uint8Array, limit: number, keysOnly: boolean): KeyValue[];
  kvPut(key: Uint8Array, value: Uint8Array, lease: bigint): void;
  kvDelete(key: Uint8Array): void;
  kvDeleteRange(start: Uint8Array, end: Uint8Array, limit: number): number;
  storeGet(key: Uint8Array): Uint8Array | undefined;
  storeScan(start: Uint8Array, end: Uint8Array, limit: number): Row[];
  storePut(key: Uint8Array, value: Uint8Array): void;
  storeDelete(key: Uint8Array): void;
  storeDeleteRange(start: Uint8Array, end: Uint8Array, limit: number): number;
  leaseGrant(ttlSeconds: number): bigint;
  leaseRevoke(id: bigint): void;
  timerSet(name: Uint8Array, afterMs: number, everyMs: number, payload: Uint8Array): void;
  timerCancel(name: Uint8Array): void;
  caller(): Actor;
  wallTimeMs(): number;
  random(length: number): Uint8Array;
  fuelLeft(): number;
  log(level: Level, message: string): void;
}

/** The most keys or rows that one read returns. */
export const READ_LIMIT = 1000;
export const U32_MAX = 0xffff_ffff;

let current: Imports | undefined;

export function setHost(imports: Imports | undefined): void {
  current = imports;
}

export function host(): Imports {
  if (current === undefined) {
    throw new Error('no call is in progress: run the module with Host from "instar-sdk/testing"');
  }
  return current;
}

/** Checks an argument, which Wasm would otherwise truncate without an error. */
export function unsigned(name: string, value: number, max: number): number {
  if (Number.isInteger(value) && value >= 0 && value <= max) return value;
  throw new RangeError(`${name} must be an integer from 0 to ${max}, not ${value}`);
}

export function leaseId(id: bigint): bigint {
  if (typeof id === "bigint" && (id === 0n || BigInt.asIntN(64, id) === id)) return id;
  throw new RangeError(`a lease ID must be a signed 64-bit bigint, not ${id}`);
}
