// Writes many keys from a dialog, with a progress bar and a message at the end.

import { ApiError, Code, messageOf } from "../../api/error.js";
import { writeAll } from "../../api/keys.js";
import { count, counted, sentence } from "../../lib/format.js";
import { session } from "../../state/session.js";
import { isAbort, toast } from "../../ui/feedback.js";
import { bar } from "../../ui/parts.js";

/** @import { Pair } from "../../api/keys.js" */

/** @param {number} keys */
export function progress(keys) {
  return Object.assign(bar("Progress", 0, keys), { hidden: true });
}

/**
 * @param {AsyncIterable<Pair[]> | Pair[][]} source @param {boolean} overwrites
 * @param {HTMLProgressElement} shown @param {AbortSignal} signal
 */
export async function write(source, overwrites, shown, signal) {
  let [written, skipped] = [0, 0];
  shown.hidden = false;
  try {
    for await (const pairs of source) {
      signal.throwIfAborted();
      for await (const batch of writeAll(pairs, overwrites, session.maxRequestBytes)) {
        [written, skipped] = [written + batch.written, skipped + batch.skipped];
        shown.value = written + skipped;
        signal.throwIfAborted();
      }
    }
  } catch (error) {
    const stopped = `Stopped after writing ${counted(written, "key")}.`;
    if (isAbort(error)) toast(stopped, "bad");
    if (isAbort(error) || written === 0) throw error;
    throw new ApiError(
      error instanceof ApiError ? error.code : Code.Unknown,
      `${stopped} ${sentence(messageOf(error))}`,
    );
  }
  toast(
    `Wrote ${counted(written, "key")}${skipped > 0 ? `, and kept ${count(skipped)} that existed` : ""}.`,
  );
}
