// The module's private table.

import { bytes, type Data } from "./data.ts";
import { host, READ_LIMIT, U32_MAX, unsigned } from "./host.ts";

export interface Row {
  key: Uint8Array;
  value: Uint8Array;
}

/**
 * Rows are invisible to clients. They are replicated, backed up, and kept when the module is
 * upgraded. A write may throw a `Refusal`.
 */
export const store = {
  get(key: Data): Uint8Array | undefined {
    return host().storeGet(bytes(key));
  },

  /**
   * Returns up to 1,000 rows from `start` (inclusive) to `end` (exclusive) in order. An empty
   * `end` means no upper bound.
   */
  scan(start: Data, end: Data, limit = READ_LIMIT): Row[] {
    return host().storeScan(bytes(start), bytes(end), unsigned("limit", limit, U32_MAX));
  },

  put(key: Data, value: Data): void {
    host().storePut(bytes(key), bytes(value));
  },

  delete(key: Data): void {
    host().storeDelete(bytes(key));
  },

  /** Deletes the first `limit` rows of a range, and returns their number. */
  deleteRange(start: Data, end: Data, limit = U32_MAX): number {
    return host().storeDeleteRange(bytes(start), bytes(end), unsigned("limit", limit, U32_MAX));
  },
};
