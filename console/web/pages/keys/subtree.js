// Exports, imports, copies and deletes everything under a prefix.

import { LONG, call } from "../../api/client.js";
import { countKeys, deleteKnown } from "../../api/keys.js";
import { decode, encode, fromLabel, label } from "../../lib/bytes.js";
import { count, counted } from "../../lib/format.js";
import { go, prefixHref } from "../../lib/route.js";
import { fill, h } from "../../ui/dom.js";
import { toast } from "../../ui/feedback.js";
import { ask, checkbox, chosenFile, field, input, saveFile } from "../../ui/form.js";
import { bar, code } from "../../ui/parts.js";
import { Preview } from "./bulk.js";
import { offerUndo, restoreJob } from "./undo.js";

/** A delete of this many keys must be confirmed by typing. */
const MANY_KEYS = 100;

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
  const shown = Object.assign(bar("Progress", 0, keys), { hidden: true });
  const text = h(
    "p",
    "",
    "Saves ",
    subject(keys, prefix),
    ` as of revision ${count(revision)} to a file, as instarctl export does.`,
  );
  await ask({ title: "Export keys", verb: "Export" }, [text, shown], (cancellable) =>
    cancellable(async (signal) => {
      /** @type {[Blob[], Api.Base64 | null]} */
      let [parts, start] = [[], null];
      Object.assign(shown, { hidden: false, value: 0 });
      do {
        /** @type {Api.Calls["export"][1]} */
        const page = await call(
          "export",
          { prefix: encode(prefix), revision, start },
          { ...LONG, signal },
        );
        // The browser may keep a blob on disk, unlike a string.
        parts = [...parts, new Blob([page.lines])];
        [start, shown.value] = [page.next, shown.value + page.keys];
      } while (start);
      saveFile(`instar-keys-${revision}.jsonl`, new Blob(parts, { type: "application/jsonl" }));
    }),
  );
}

/** @param {Bytes} prefix */
export async function copyPrefix(prefix) {
  const { keys } = await countKeys(prefix);
  const target = input({ required: true, value: label(prefix) });
  const overwrite = checkbox("Overwrite keys that exist");
  const preview = new Preview(() => {
    const [from, to] = [prefix, fromLabel(target.value)].map(encode);
    return to === from || to === ""
      ? undefined
      : { job: { copy: { from, to, overwrites: overwrite.box.checked } } };
  });
  target.oninput = overwrite.box.onchange = () => void preview.refresh();
  const fields = [
    h("p", "", "Copies ", subject(keys, prefix), "."),
    field("To prefix", target),
    overwrite.element,
  ];
  if (await preview.ask({ title: "Copy keys", verb: "Copy" }, fields))
    go(prefixHref(fromLabel(target.value)));
}

/** @param {Bytes} prefix */
export async function importPrefix(prefix) {
  const picker = input({ type: "file", required: true });
  const overwrite = checkbox("Overwrite keys that exist");
  const move = checkbox("Move the keys under the current prefix");
  const preview = new Preview(() => {
    if (!picker.value) return undefined;
    const job = {
      to: move.box.checked ? encode(prefix) : undefined,
      overwrites: overwrite.box.checked,
    };
    return { job: { import: job }, file: chosenFile(picker) };
  });
  // Moving replaces the file's prefix. If that is unknown, or the keys are here already, it would
  // repeat a part of their names.
  const suggestMove = async () => {
    move.box.checked = false;
    const from = decode((await preview.refresh())?.plan.file_prefix ?? "");
    if (from === "" || from.startsWith(prefix) || prefix.startsWith(from)) return;
    move.box.checked = true;
    await preview.refresh();
  };
  picker.onchange = () => void suggestMove();
  move.box.onchange = overwrite.box.onchange = () => void preview.refresh();
  const fields = [field("File", picker), prefix !== "" && move.element, overwrite.element];
  if (await preview.ask({ title: "Import keys", verb: "Import" }, fields)) go();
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
      if (deleted?.keys === 0) return toast("Another client has already deleted the keys.");
      if (deleted)
        return offerUndo(counted(deleted.keys, "key"), restoreJob(prefix, deleted.revision));
      ({ keys, revision } = await countKeys(prefix));
      describe();
      throw new Error("Keys were added in the meantime. Confirm the new count.");
    },
  );
  if (isDone) go();
}
