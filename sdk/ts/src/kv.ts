// The client-visible keys under the prefixes that the operator granted to the module.

import { bytes, type Data, keyAfter, prefixEnd } from "./data.ts";
import { host, leaseId, READ_LIMIT, U32_MAX, unsigned } from "./host.ts";

/** For a key that this call has written, the revisions and the version are 0. */
export interface KeyValue {
  key: Uint8Array;
  value: Uint8Array;
  createRevision: number;
  modRevision: number;
  version: number;
  /** The lease ID, or `0n` if the key has no lease. */
  lease: bigint;
}

export interface RangeOptions {
  /** The most keys to return. The default and maximum is 1,000. */
  limit?: number;
  /** Returns empty values and no leases, which costs less. */
  keysOnly?: boolean;
}

/** `scan` reads few keys at once, so that a loop that ends early costs little. */
const SCAN_KEYS = 100;

/**
 * Reads see the state before the log entry, plus this call's own writes. The writes are committed
 * as one revision. Every function may throw a `Refusal`.
 */
export const kv = {
  get(key: Data): KeyValue | undefined {
    return host().kvGet(bytes(key));
  },

  /**
   * Returns the keys from `start` (inclusive) to `end` (exclusive) in order. The range must lie
   * under one granted prefix. An empty `end` means no upper bound.
   */
  range(start: Data, end: Data, options: RangeOptions = {}): KeyValue[] {
    const limit = unsigned("limit", options.limit ?? READ_LIMIT, U32_MAX);
    return host().kvRange(bytes(start), bytes(end), limit, Boolean(options.keysOnly));
  },

  /** Yields all keys under `prefix` in order. If `from` is not empty, it starts at that key. */
  *scan(prefix: Data, from: Data = ""): Generator<KeyValue, void> {
    const end = prefixEnd(prefix);
    const [first, wanted] = [bytes(prefix), bytes(from)];
    // `from` is often a client's cursor, which must not widen the range.
    const at = first.findIndex((byte, index) => byte !== wanted[index]);
    if (at >= 0 && wanted[at] > first[at]) return;
    let start = at < 0 ? wanted : first;
    for (;;) {
      const found = host().kvRange(start, end, SCAN_KEYS, false);
      if (found.length === 0) return;
      start = keyAfter(found[found.length - 1].key);
      yield* found;
    }
  },

  /** Writes a key. If `lease` does not exist, the whole call is rejected after it returns. */
  put(key: Data, value: Data, lease = 0n): void {
    host().kvPut(bytes(key), bytes(value), leaseId(lease));
  },

  delete(key: Data): void {
    host().kvDelete(bytes(key));
  },

  /** Deletes the first `limit` keys of a range, and returns their number. */
  deleteRange(start: Data, end: Data, limit = U32_MAX): number {
    return host().kvDeleteRange(bytes(start), bytes(end), unsigned("limit", limit, U32_MAX));
  },
};
