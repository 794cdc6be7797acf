// Exports, imports, copies and deletes everything under a prefix. Each dialog first shows a count.
//
// An export has the `kvs` of `etcdctl get -w json`, so that output can be imported too.

import { countKeys, deleteKnown, pages } from "../../api/keys.js";
import { decode, encode, fromLabel, label } from "../../lib/bytes.js";
import { count, counted } from "../../lib/format.js";
import { go, prefixHref } from "../../lib/route.js";
import { fill, h } from "../../ui/dom.js";
import { problem } from "../../ui/feedback.js";
import { ask, checkbox, chosenFile, field, input, saveFile } from "../../ui/form.js";
import { code, notice } from "../../ui/parts.js";
import { progress, write } from "./bulk.js";
import { offerUndo } from "./undo.js";

/** @import { Pair } from "../../api/keys.js" */

/** A delete of this many keys must be confirmed by typing. */
const MANY_KEYS = 100;
const NOT_ATOMIC = "Keys are written in several transactions, without their leases.";

/** @param {number} keys @param {Bytes} prefix */
function subject(keys, prefix) {
  return [
    h("strong", "", counted(keys, "key")),
    prefix === "" ? " in all" : [" under ", code(label(prefix))],
  ];
}

/** @param {Bytes} prefix */
export async function exportPrefix(prefix) {
  const { keys, revision } = await countKeys(prefix);
  const shown = progress(keys);
  const text = h(
    "p",
    "",
    "Saves ",
    subject(keys, prefix),
    ` as of revision ${count(revision)} to a JSON file.`,
  );
  await ask({ title: "Export keys", verb: "Export" }, [text, shown], async (signal) => {
    const parts = [new Blob([`{"prefix":"${encode(prefix)}","kvs":[`])];
    Object.assign(shown, { hidden: false, value: 0 });
    for await (const kvs of pages(prefix, revision, signal)) {
      const lines = kvs.map(({ key, value = "" }) => `\n${JSON.stringify({ key, value })}`);
      // The browser may keep a blob on disk, unlike a string.
      parts.push(new Blob([parts.length > 1 ? "," : "", lines.join(",")]));
      shown.value += kvs.length;
    }
    saveFile(
      `instar-keys-${revision}.json`,
      new Blob([...parts, "\n]}\n"], { type: "application/json" }),
    );
  });
}

/** @param {Bytes} prefix */
export async function copyPrefix(prefix) {
  const { keys, revision } = await countKeys(prefix);
  const [target, shown] = [input({ required: true, value: label(prefix) }), progress(keys)];
  const overwrite = checkbox("Overwrite keys that exist");
  const fields = [
    h("p", "", "Copies ", subject(keys, prefix), `. ${NOT_ATOMIC}`),
    field("To prefix", target),
    overwrite.element,
    shown,
  ];
  const isDone = await ask(
    { title: "Copy keys", verb: `Copy ${counted(keys, "key")}` },
    fields,
    (signal) => {
      const to = fromLabel(target.value);
      if (to === prefix) throw new Error("Choose another prefix.");
      async function* copies() {
        for await (const kvs of pages(prefix, revision, signal)) {
          yield kvs.map((kv) => ({
            key: to + decode(kv.key).slice(prefix.length),
            value: decode(kv.value),
          }));
        }
      }
      return write(copies(), overwrite.box.checked, shown, signal);
    },
  );
  if (isDone) go(prefixHref(fromLabel(target.value)));
}

/**
 * The keys of an export, and the prefix that it names. The output of etcdctl names none.
 * @param {File} file
 */
async function readExport(file) {
  try {
    /** @type {unknown} */
    const parsed = JSON.parse(await file.text());
    const { prefix, kvs } = /** @type {{ prefix?: string, kvs: Api.KeyValue[] }} */ (parsed);
    const [from, values] = [
      decode(prefix),
      new Map(kvs.map((kv) => [decode(kv.key), decode(kv.value)])),
    ];
    if (values.size > 0 && [...values.keys()].every((key) => key !== "" && key.startsWith(from))) {
      const pairs = [...values].map(([key, value]) => ({ key, value }));
      return { from, pairs, hasValues: kvs.some((kv) => kv.value !== undefined) };
    }
  } catch (cause) {
    throw new Error("The file is not an export, or the output of etcdctl get -w json.", { cause });
  }
  throw new Error("The file has no keys, or a key outside its own prefix.");
}

/** @param {Bytes} prefix */
export async function importPrefix(prefix) {
  const [picker, preview, shown] = [
    input({ type: "file", required: true, accept: ".json" }),
    h("div"),
    progress(0),
  ];
  const [overwrite, move] = [
    checkbox("Overwrite keys that exist"),
    checkbox("Move the keys under the current prefix"),
  ];
  const [emptyValues, warning] = [checkbox("Write empty values"), h("div", "stack")];
  const read = async () => {
    const { from, pairs, hasValues } = await readExport(chosenFile(picker));
    const text = "It may be the output of --keys-only. Every key would be written empty.";
    fill(
      warning,
      !hasValues && [notice("warn", "The file has no values", text), emptyValues.element],
    );
    if (!move.box.checked) return pairs;
    return pairs.map(({ key, value }) => ({ key: prefix + key.slice(from.length), value }));
  };
  // Moving replaces the file's prefix. If that is unknown, or the keys are here already, it would
  // repeat a part of their names.
  const suggestMove = async () => {
    const { from, pairs } = await readExport(chosenFile(picker));
    const isHere = pairs.every(({ key }) => key.startsWith(prefix));
    move.box.checked = from !== "" && !isHere;
  };
  const describe = (/** @type {Pair[]} */ pairs) =>
    h(
      "p",
      "",
      "Writes ",
      h("strong", "", counted(pairs.length, "key")),
      ", starting with ",
      code(label(pairs[0].key)),
      `. ${NOT_ATOMIC}`,
    );
  const show = (/** @type {Promise<void>} */ ready) =>
    void ready
      .then(read)
      .then(describe, problem)
      .then((it) => fill(preview, it));
  picker.onchange = () => picker.value && show(suggestMove());
  move.box.onchange = () => picker.value && show(Promise.resolve());
  const fields = [
    field("File", picker),
    prefix !== "" && move.element,
    overwrite.element,
    preview,
    warning,
    shown,
  ];
  const isDone = await ask({ title: "Import keys", verb: "Import" }, fields, async (signal) => {
    const pairs = await read();
    if (warning.hasChildNodes() && !emptyValues.box.checked) {
      throw new Error("Choose a file with values, or confirm the empty ones.");
    }
    shown.max = pairs.length;
    await write([pairs], overwrite.box.checked, shown, signal);
  });
  if (isDone) go();
}

/** @param {Bytes} prefix */
export async function deletePrefix(prefix) {
  let { keys, revision } = await countKeys(prefix);
  const [text, typed] = [h("p"), input({ required: true, pattern: "delete" })];
  const describe = () => fill(text, "Deletes ", subject(keys, prefix), ", in one revision.");
  describe();
  const fields = [
    text,
    (keys >= MANY_KEYS || prefix === "") && field("Type delete to confirm", typed),
  ];
  const isDone = await ask(
    { title: "Delete keys", verb: "Delete", kind: "danger" },
    fields,
    async () => {
      const deleted = await deleteKnown(prefix, revision);
      if (deleted) {
        const before = String(BigInt(deleted.revision) - 1n);
        return offerUndo(counted(deleted.keys, "key"), deleted.keys, (signal) =>
          pages(prefix, before, signal),
        );
      }
      ({ keys, revision } = await countKeys(prefix));
      describe();
      throw new Error("Keys were added in the meantime. Confirm the new count.");
    },
  );
  if (isDone) go();
}
