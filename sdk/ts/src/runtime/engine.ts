// The functions and memory that `glue.wat` gives to JavaScript, and readers for common types.
//
// An `at` is an address. A list or string at that address is a pointer followed by a length.

import type { KeyValue } from "../kv.ts";

declare const instarEngine: [
  /** Calls an import by number. Its result is then at `RESULT`. */
  callHost: (number: number, ...values: (Uint8Array | number | bigint | boolean)[]) => void,
  /** Copies a list of bytes that the host has allocated, and frees it. */
  takeBytes: (at: number) => Uint8Array,
  takeText: (at: number) => string,
  /** Stores a list that points to `bytes`, which are then never freed. */
  lend: (at: number, bytes: Uint8Array) => void,
  allocate: (size: number) => number,
  /** Frees a list that the host has allocated, but not what its items point to. */
  release: (at: number) => void,
  /** Converts to UTF-8. The text must be well formed. */
  encode: (text: string) => Uint8Array,
  decode: (bytes: Uint8Array) => string,
  /** Like `JSON.parse`, with a lower limit on nesting. */
  parseJson: (text: string) => unknown,
  /** The module's memory, from offset 8 on. */
  memory: ArrayBuffer,
  argumentsAt: number,
  resultAt: number,
];

export const [callHost, takeBytes, takeText, lend, allocate, release, encode, decode, parseJson] =
  instarEngine;
export const ARGUMENTS = instarEngine[10];
export const RESULT = instarEngine[11];

export const u8 = new Uint8Array(instarEngine[9], 8);
export const u32 = new Uint32Array(instarEngine[9], 8);
export const i64 = new BigInt64Array(instarEngine[9], 8);

/** Revisions, times and fuel all fit the 53 bits of a number. */
export function u64(at: number): number {
  return Number(i64[at >> 3]);
}

/** Reads a list whose items have `size` bytes, and frees it. */
export function takeList<T>(at: number, size: number, take: (at: number) => T): T[] {
  const items: T[] = [];
  const start = u32[at >> 2];
  const end = start + size * u32[(at >> 2) + 1];
  for (let item = start; item < end; item += size) items.push(take(item));
  release(at);
  return items;
}

export const KEY_VALUE_BYTES = 48;

export function takeKeyValue(at: number): KeyValue {
  // This runs for every key of a range, so it avoids calls of `u64`.
  const index = at >> 3;
  return {
    key: takeBytes(at),
    value: takeBytes(at + 8),
    createRevision: Number(i64[index + 2]),
    modRevision: Number(i64[index + 3]),
    version: Number(i64[index + 4]),
    lease: i64[index + 5],
  };
}

export function takeOptionalKeyValue(at: number): KeyValue | undefined {
  return u8[at] ? takeKeyValue(at + 8) : undefined;
}
