// `Wait`, with which a procedure suspends its call until a key or row changes, or time passes.

import { bytes, type Data } from "./data.ts";
import { Code, Rejection } from "./errors.ts";
import { unsigned } from "./host.ts";

export interface Condition {
  /** Prefixes of keys. The call waits for a put or delete under one of them. */
  keys?: Data[];
  /** The same for private rows. */
  rows?: Data[];
  /** Runs the procedure again after this time, even if nothing has changed. */
  afterMs?: number;
  /**
   * Ends the call with `result` this long after it has arrived, or at once in a transaction. Without
   * it, the call waits until the client's deadline, and a transaction fails.
   */
  timeoutMs?: number;
  result?: Data;
}

/**
 * Throw this from a procedure to make its call wait. Its writes are discarded. The host reruns the
 * procedure when the awaited event may have happened, so it must check its condition each time.
 * Waiting adds no log entries. The prefixes and the result may have about 2,000 bytes in all.
 */
export class Wait extends Rejection {
  override name = "Wait";

  constructor(condition: Condition) {
    super(Code.FailedPrecondition, message(condition));
  }
}

function message({ keys = [], rows = [], afterMs, timeoutMs, result = "" }: Condition): string {
  const time = (name: string, ms: number) => String(unsigned(name, ms, Number.MAX_SAFE_INTEGER));
  const words = [...keys.map((it) => `key=${hex(it)}`), ...rows.map((it) => `row=${hex(it)}`)];
  if (afterMs !== undefined) words.push(`after_ms=${time("afterMs", afterMs)}`);
  if (timeoutMs !== undefined) {
    words.push(`timeout_ms=${time("timeoutMs", timeoutMs)}`, `result=${hex(result)}`);
  }
  return ["instar.wait", ...words].join(" ");
}

function hex(data: Data): string {
  return Array.from(bytes(data), (byte) => byte.toString(16).padStart(2, "0")).join("");
}
