// One key: its value and metadata, now or at an earlier revision.

import { getKey, swap } from "../../api/keys.js";
import { decode, label } from "../../lib/bytes.js";
import { count, hexId } from "../../lib/format.js";
import { bytesIn, go, href, keyHref, prefixHref } from "../../lib/route.js";
import { hasQuorum } from "../../state/cluster.js";
import { mayWrite } from "../../state/session.js";
import { fill, h } from "../../ui/dom.js";
import { button, loaded } from "../../ui/feedback.js";
import { confirmDanger, saveFile } from "../../ui/form.js";
import { card, code, facts, link, notice, state } from "../../ui/parts.js";
import { valueView } from "../../ui/value.js";
import { authors, keyHeading, nameOf, parentOf } from "./parts.js";
import { offerUndo, revertJob } from "./undo.js";

/** @import { Visit } from "../../lib/route.js" */

/** @param {Api.KeyValue} kv */
async function deleteKey(kv) {
  const key = decode(kv.key);
  const text = ["Deletes ", code(label(key)), ". Its history remains until the next compaction."];
  const isDone = await confirmDanger("Delete key", "Delete", text, async () => {
    const { isSaved } = await swap(key, kv, undefined);
    if (!isSaved)
      throw new Error("The key has changed since this page was loaded. Reload it first.");
    offerUndo(label(key), revertJob(key, kv, undefined));
  });
  if (isDone) go(prefixHref(parentOf(key)));
}

/** @param {Api.KeyValue} kv @param {boolean} isLatest */
function actions(kv, isLatest) {
  const [key, mayChange] = [decode(kv.key), isLatest && mayWrite()];
  const save = () =>
    saveFile(nameOf(key), new Blob([Uint8Array.from(decode(kv.value), (it) => it.charCodeAt(0))]));
  return [
    button("Download", save),
    mayChange && button("Delete", () => deleteKey(kv), "risky"),
    mayChange &&
      h("a", { class: "button primary", href: href("keys/edit", { key: label(key) }) }, "Edit"),
  ];
}

/** @param {Api.KeyValue} kv @param {string} [author] */
function metadata({ mod_revision, create_revision, version, lease }, author) {
  const id = hexId(lease);
  return facts([
    ["Revision", count(mod_revision)],
    ["Created at revision", count(create_revision)],
    ["Version", count(version)],
    ["Lease", lease ? link(href("leases/lease", { id }), code(id)) : "None"],
    author !== undefined && ["Changed by", author],
  ]);
}

/** @param {Visit} visit */
export function keyPage(visit) {
  const [key, revision] = [bytesIn(visit, "key"), visit.query.get("revision") ?? undefined];
  const buttons = h("div", "actions");
  const content = loaded(visit.signal, async () => {
    const kv = await getKey(key, { revision, serializable: !hasQuorum() });
    const past =
      revision &&
      notice(
        "info",
        `As of revision ${count(revision)}`,
        link(keyHref(key), "Show the latest value"),
      );
    if (!kv) {
      const history = link(href("keys/history", { key: label(key) }), "Look for earlier versions");
      return [past, card("", "", state("key", "The key does not exist", history))];
    }
    fill(buttons, actions(kv, revision === undefined));
    const about = card("", "", metadata(kv));
    void authors(key, visit.signal).then((found) =>
      fill(about, metadata(kv, found.get(kv.mod_revision))),
    );
    return [past, about, card("", "", await valueView(decode(kv.value)))];
  });
  return [...keyHeading(visit, key, buttons), content];
}
