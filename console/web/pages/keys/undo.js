// Undoes a delete, or the last change of a key, by the rules of `instarctl undo`: a key gets its
// lease back, is skipped if that lease is gone, and is never written over a later change.

import { call } from "../../api/client.js";
import { getKey, swap } from "../../api/keys.js";
import { decode, label } from "../../lib/bytes.js";
import { count, counted } from "../../lib/format.js";
import { go, keyHref } from "../../lib/route.js";
import { h } from "../../ui/dom.js";
import { button, toast } from "../../ui/feedback.js";
import { ask } from "../../ui/form.js";
import { code } from "../../ui/parts.js";
import { diffView } from "../../ui/value.js";
import { progress, write } from "./bulk.js";

/** @typedef {(signal: AbortSignal) => AsyncIterable<Api.KeyValue[]> | Api.KeyValue[][]} Deleted */

/** The skipped keys that a message names. */
const NAMED_KEYS = 5;

/** @param {Api.Int | undefined} ID */
export async function isGone(ID) {
  return (
    Boolean(ID) &&
    (await call("Lease/LeaseTimeToLive", { ID: ID ?? "0", keys: false })).TTL === "-1"
  );
}

/**
 * Leaves out the keys whose lease is gone, and reports them at the end.
 * @param {ReturnType<Deleted>} pages
 */
async function* withLeases(pages) {
  let [skipped, named] = [0, /** @type {string[]} */ ([])];
  for await (const kvs of pages) {
    /** @type {Set<Api.Int | undefined>} */
    const gone = new Set();
    for (const lease of new Set(kvs.map((kv) => kv.lease)))
      if (await isGone(lease)) gone.add(lease);
    const names = kvs.filter((kv) => gone.has(kv.lease)).map((kv) => label(decode(kv.key)));
    [skipped, named] = [skipped + names.length, [...named, ...names].slice(0, NAMED_KEYS)];
    const kept = kvs.filter((kv) => !gone.has(kv.lease));
    yield kept.map(({ key, value, lease }) => ({ key: decode(key), value: decode(value), lease }));
  }
  if (skipped === 0) return;
  toast(`Skipped ${counted(skipped, "key")} whose lease is gone: ${named.join(", ")}.`, "bad");
}

/** @param {string} what @param {number} keys @param {Deleted} deleted */
export async function undoDelete(what, keys, deleted) {
  const [shown, atomic] = [progress(keys), keys > 1 && " This is not atomic."];
  const text = h("p", "", `Restores ${what}. A key that exists again is kept.`, atomic);
  const restore = (/** @type {AbortSignal} */ signal) =>
    write(withLeases(deleted(signal)), false, shown, signal);
  if (await ask({ title: "Undo the delete", verb: "Restore" }, [text, shown], restore)) go();
}

/**
 * Reports a delete, with a button that undoes it.
 * @param {string} what @param {number} keys @param {Deleted} deleted Reads the deleted keys.
 */
export function offerUndo(what, keys, deleted) {
  const undo = keys > 0 && button("Undo", () => undoDelete(what, keys, deleted), "small");
  toast(`Deleted ${what}.`, "good", undo);
}

/** @param {Bytes} key @param {Api.WatchEvent} last The key's newest version. */
export async function undoChange(key, { kv, type }) {
  const [current, revision] = [type ? undefined : kv, count(kv.mod_revision)];
  const before = await getKey(key, { revision: String(BigInt(kv.mod_revision) - 1n) });
  if (await isGone(before?.lease)) throw new Error("The lease that the key had is gone.");
  const value = before && decode(before.value);
  const fields = [
    h(
      "p",
      "",
      before ? `Makes the key what it was before revision ${revision}.` : "Deletes the key.",
    ),
    h(
      "p",
      "",
      "To undo all of that revision, run ",
      code(`instarctl undo --rev ${kv.mod_revision}`),
      ".",
    ),
    await diffView("Changes", decode(current?.value), value ?? ""),
  ];
  const isDone = await ask({ title: "Undo", verb: "Undo", isWide: true }, fields, async () => {
    const { isSaved } = await swap(key, current, value, before?.lease ?? "0");
    if (!isSaved) throw new Error("The key has changed in the meantime. Reload its history.");
    toast(`Undid revision ${revision}.`);
  });
  if (isDone) go(keyHref(key));
}
