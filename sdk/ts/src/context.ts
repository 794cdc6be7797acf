// Facts about the current call, which are the same on every member.

import { host, U32_MAX, unsigned } from "./host.ts";

/** On whose behalf a call runs. Every client is anonymous while authentication is off. */
export type Actor =
  | { kind: "anonymous" }
  | { kind: "user"; name: string; roles: string[] }
  | { kind: "lease-expiry" }
  | { kind: "timer"; module: string };

export const context = {
  caller(): Actor {
    return host().caller();
  },

  /** Milliseconds since 1970 on the leader's clock, never decreasing. Same as `Date.now()`. */
  wallTimeMs(): number {
    return host().wallTimeMs();
  },

  /** Up to 64 KiB that are derived from the log entry. They are NOT SECRET. */
  random(length: number): Uint8Array {
    return host().random(unsigned("length", length, U32_MAX));
  },

  /** The fuel that this call has left. A query can use it to end a page in time. */
  fuelLeft(): number {
    return host().fuelLeft();
  },
};
