// What an empty prefix held before its last delete, with each key's history and an undo.

import { call } from "../../api/client.js";
import { Code, hasCode, isOutage } from "../../api/error.js";
import { decode, encode, label, prefixRange } from "../../lib/bytes.js";
import { count, counted } from "../../lib/format.js";
import { href } from "../../lib/route.js";
import { mayWrite } from "../../state/session.js";
import { fill, h } from "../../ui/dom.js";
import { button, report } from "../../ui/feedback.js";
import { card, link, muted } from "../../ui/parts.js";
import { restoreJob, revisionTimes, undoDelete } from "./undo.js";

const LISTED_KEYS = 20;

/** @param {Bytes} prefix @param {AbortSignal} signal */
async function lastDelete(prefix, signal) {
  const found = await call("Browse/LastDelete", { prefix: encode(prefix) }, { signal });
  if (!found.revision) return undefined;
  const [job, keys] = [restoreJob(prefix, found.revision), Number(found.keys)];
  const [{ revision }, time] = [job.restore, (await revisionTimes(signal))(found.revision)];
  const request = { ...prefixRange(prefix), revision, keys_only: true, limit: LISTED_KEYS };
  const { kvs = [] } = await call("KV/Range", request, { signal });
  const items = kvs.map((kv) => {
    const key = label(decode(kv.key));
    return h("li", "", link(href("keys/history", { key, deleted: "true" }), `History of ${key}`));
  });
  const more = keys > kvs.length && muted(`And ${count(keys - kvs.length)} more`);
  const what = counted(keys, "key");
  const undo = () => undoDelete(what, job);
  return card(
    `Revision ${count(found.revision)} deleted ${what}`,
    mayWrite() && button("Undo the delete", undo, "small"),
    time && h("p", "", muted(time)),
    h("ul", "list", items, more && h("li", "", more)),
  );
}

/**
 * An element that stays empty unless such a delete is found.
 * @param {Bytes} prefix @param {AbortSignal} signal
 */
export function emptied(prefix, signal) {
  const element = h("div", "stack");
  lastDelete(prefix, signal).then(
    (found) => fill(element, found),
    (error) => {
      // A user may be allowed to read only parts of a prefix, and the banner reports an outage.
      if (!hasCode(error, Code.PermissionDenied) && !isOutage(error)) report(error);
    },
  );
  return element;
}
