// Timers that call the module's `onTimer` through the log.

import { bytes, type Data } from "./data.ts";
import { host, unsigned } from "./host.ts";

export interface Schedule {
  afterMs: number;
  /** Repeats the timer at this interval, at least 10 ms, until it is cancelled. */
  everyMs?: number;
  /** Up to 4 KiB that `onTimer` receives. */
  payload?: Data;
}

/** A timer fires exactly once per due time, and never early. A function may throw a `Refusal`. */
export const timer = {
  /** Sets the timer of this name, replacing any other. */
  set(name: Data, { afterMs, everyMs = 0, payload = "" }: Schedule): void {
    const after = unsigned("afterMs", afterMs, Number.MAX_SAFE_INTEGER);
    const every = unsigned("everyMs", everyMs, Number.MAX_SAFE_INTEGER);
    host().timerSet(bytes(name), after, every, bytes(payload));
  },

  /** Removes the timer of this name, if there is one. */
  cancel(name: Data): void {
    host().timerCancel(bytes(name));
  },
};
