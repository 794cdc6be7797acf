// The module's imports in the canonical ABI. The numbers select a function in `glue.wat`, and the
// offsets follow from the types in the WIT interface.

import { type Reason, Refusal } from "../errors.ts";
import type { Imports } from "../host.ts";
import {
  callHost,
  encode,
  i64,
  KEY_VALUE_BYTES,
  RESULT,
  takeBytes,
  takeKeyValue,
  takeList,
  takeOptionalKeyValue,
  takeText,
  u32,
  u64,
  u8,
} from "./engine.ts";

// The cases of each interface's `refusal`, in order.
const KV: Reason[] = ["not-granted", "too-much", "read-only", "no-key"];
const STORE: Reason[] = ["too-much", "read-only"];
const LEASE: Reason[] = ["not-granted", "too-much", "read-only", "not-found"];
const TIMER: Reason[] = ["too-much", "read-only"];

const LEVELS = { debug: 0, info: 1, warn: 2, error: 3 };

/** Returns the address of a `result`'s value, which is at `offset`, or throws its refusal. */
function ok(offset: number, reasons: Reason[]): number {
  if (u8[RESULT]) throw new Refusal(reasons[u8[RESULT + offset]]);
  return RESULT + offset;
}

export const imports: Imports = {
  kvGet(key) {
    callHost(0, key);
    return takeOptionalKeyValue(ok(8, KV));
  },
  kvRange(start, end, limit, keysOnly) {
    callHost(1, start, end, limit, keysOnly);
    return takeList(ok(4, KV), KEY_VALUE_BYTES, takeKeyValue);
  },
  kvPut(key, value, lease) {
    callHost(2, key, value, lease);
    ok(1, KV);
  },
  kvDelete(key) {
    callHost(3, key);
    ok(1, KV);
  },
  kvDeleteRange(start, end, limit) {
    callHost(4, start, end, limit);
    return u32[ok(4, KV) >> 2];
  },
  storeGet(key) {
    callHost(5, key);
    return u8[RESULT] ? takeBytes(RESULT + 4) : undefined;
  },
  storeScan(start, end, limit) {
    callHost(6, start, end, limit);
    return takeList(RESULT, 16, (at) => ({ key: takeBytes(at), value: takeBytes(at + 8) }));
  },
  storePut(key, value) {
    callHost(7, key, value);
    ok(1, STORE);
  },
  storeDelete(key) {
    callHost(8, key);
    ok(1, STORE);
  },
  storeDeleteRange(start, end, limit) {
    callHost(9, start, end, limit);
    return u32[ok(4, STORE) >> 2];
  },
  leaseGrant(ttlSeconds) {
    callHost(10, ttlSeconds);
    return i64[ok(8, LEASE) >> 3];
  },
  leaseRevoke(id) {
    callHost(11, id);
    ok(1, LEASE);
  },
  timerSet(name, afterMs, everyMs, payload) {
    callHost(12, name, afterMs, everyMs, payload);
    ok(1, TIMER);
  },
  timerCancel(name) {
    callHost(13, name);
    ok(1, TIMER);
  },
  caller() {
    callHost(14);
    switch (u8[RESULT]) {
      case 0:
        return { kind: "anonymous" };
      case 1:
        return {
          kind: "user",
          name: takeText(RESULT + 4),
          roles: takeList(RESULT + 12, 8, takeText),
        };
      case 2:
        return { kind: "lease-expiry" };
      default:
        return { kind: "timer", module: takeText(RESULT + 4) };
    }
  },
  wallTimeMs() {
    callHost(15);
    return u64(RESULT);
  },
  random(length) {
    callHost(16, length);
    return takeBytes(RESULT);
  },
  fuelLeft() {
    callHost(17);
    return u64(RESULT);
  },
  log(level, message) {
    callHost(18, LEVELS[level], encode(message.toWellFormed()));
  },
};
