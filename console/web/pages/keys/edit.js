// Creates and edits a key: edit, review the difference, save by compare-and-swap, and resolve a
// conflict.

import { messageOf } from "../../api/error.js";
import { getKey, swap } from "../../api/keys.js";
import { decode, fromHex, fromLabel, fromText, hex, label, readable } from "../../lib/bytes.js";
import { count } from "../../lib/format.js";
import { bytesIn, go, keyHref, prefixHref } from "../../lib/route.js";
import { autofocus, fill, h } from "../../ui/dom.js";
import { draftStore } from "../../ui/drafts.js";
import { button, loaded, problem, toast } from "../../ui/feedback.js";
import { field, form, input, select, submit, textarea } from "../../ui/form.js";
import { card, heading, notice } from "../../ui/parts.js";
import { diffView } from "../../ui/value.js";
import { nameOf, path } from "./parts.js";

/**
 * @import { Visit } from "../../lib/route.js" @import { Child } from "../../ui/dom.js"
 * @typedef {"text" | "crlf" | "hex"} Encoding
 * @typedef {{ name: string, typed: string, encoding: Encoding, base?: Api.KeyValue,
 *   hadLease: boolean }} Draft
 */

/**
 * By the address of their page.
 * @type {Map<string, Draft>}
 */
const drafts = draftStore();

/** A text area turns every line break into "\n", so other breaks need an encoding of their own. */
const ENCODINGS = {
  text: { name: "Text", read: fromText, write: readable },
  crlf: {
    name: "Text with CRLF",
    read: (/** @type {string} */ typed) => fromText(typed.replaceAll("\n", "\r\n")),
    write: readable,
  },
  hex: { name: "Hex", read: fromHex, write: hex },
};

/**
 * The value for editing, unless that would change it.
 * @param {Bytes} value @param {Encoding} encoding
 */
function editable(value, encoding) {
  const typed = ENCODINGS[encoding].write(value)?.replace(/\r\n?/g, "\n");
  return typed !== undefined && ENCODINGS[encoding].read(typed) === value ? typed : undefined;
}

/**
 * A value in the most readable encoding that keeps it.
 * @param {Bytes} value @returns {{ typed: string, encoding: Encoding }}
 */
function forEditing(value) {
  const encoding =
    /** @type {const} */ (["text", "crlf"]).find((it) => editable(value, it) !== undefined) ??
    "hex";
  return { typed: editable(value, encoding) ?? "", encoding };
}

/** @param {Bytes} key @param {Api.KeyValue} [base] @returns {Draft} */
function newDraft(key, base) {
  const hadLease = Boolean(base?.lease);
  return { name: label(key), ...forEditing(decode(base?.value)), base, hadLease };
}

/**
 * Handles a paste with carriage returns, which a text area would drop.
 * @param {ClipboardEvent} event @param {HTMLTextAreaElement} area @param {Draft} draft
 * @returns {string | undefined} What the user must know about it.
 */
function pasteLineEnds(event, area, draft) {
  const pasted = event.clipboardData?.getData("text/plain") ?? "";
  if (!pasted.includes("\r") || draft.encoding !== "text") return undefined;
  const [before, after] = [
    area.value.slice(0, area.selectionStart),
    area.value.slice(area.selectionEnd),
  ];
  if (`${before}${after}`.includes("\n"))
    return "The pasted lines end with LF now, as the others do.";
  event.preventDefault();
  Object.assign(draft, forEditing(fromText(before + pasted + after)));
  area.value = draft.typed;
  return `The pasted line ends are kept: the value is edited as ${ENCODINGS[draft.encoding].name}.`;
}

/**
 * The syntax error, if a JSON object or array is replaced by invalid JSON. A value such as `1` is
 * JSON only by chance.
 * @param {Bytes} before @param {Bytes} after
 */
function brokenJson(before, after) {
  const fault = (/** @type {Bytes} */ value) => {
    try {
      return void JSON.parse(readable(value) ?? "");
    } catch (error) {
      return messageOf(error);
    }
  };
  return /^\s*[[{]/.test(before) && !fault(before) && fault(after);
}

class Editor {
  element = h("div", "stack");
  #address = location.hash;

  /** @param {Draft} fresh @param {boolean} isNew @param {string} back @param {AbortSignal} signal */
  constructor(fresh, isNew, back, signal) {
    this.draft = drafts.get(this.#address) ?? fresh;
    this.isNew = isNew;
    this.back = back;
    const isOld = !isNew && this.draft.base?.mod_revision !== fresh.base?.mod_revision;
    const since = fresh.base
      ? `changed at revision ${count(fresh.base.mod_revision)}`
      : "been deleted";
    const change = () =>
      diffView("Their change", decode(this.draft.base?.value), decode(fresh.base?.value));
    this.#edit(
      isOld
        ? [
            notice("warn", `This is your unsaved draft, and the key has since ${since}`),
            card("Their change", "", loaded(signal, change)),
          ]
        : this.draft !== fresh && notice("info", "This is your unsaved draft"),
    );
  }

  /** @param {...Child} step */
  #show(...step) {
    fill(this.element, ...step);
    (
      this.element.querySelector("input, textarea") ?? this.element.querySelector(".diff, button")
    )?.setAttribute("autofocus", "");
    autofocus(this.element);
  }

  /** @param {string} address */
  #leave(address) {
    drafts.delete(this.#address);
    go(address);
  }

  /** @param {Child} [above] What the user needs to see while editing. */
  #edit(above) {
    const { draft } = this;
    const [name, errors] = [
      input({ required: true, value: draft.name, class: "mono" }),
      h("div", "errors"),
    ];
    const typed = textarea(draft.typed, { rows: 18, class: "mono" });
    const encoding = select(
      Object.entries(ENCODINGS).map(([id, it]) => [id, it.name]),
      draft.encoding,
    );
    const keep = () =>
      drafts.set(this.#address, Object.assign(draft, { name: name.value, typed: typed.value }));
    name.oninput = typed.oninput = keep;
    typed.onpaste = (event) => {
      const note = pasteLineEnds(event, typed, draft);
      if (!note) return;
      encoding.value = draft.encoding;
      fill(errors, h("div", { role: "status" }, notice("info", note)));
      keep();
    };
    encoding.onchange = () => {
      try {
        const chosen = /** @type {Encoding} */ (encoding.value);
        const isHex = [chosen, draft.encoding].includes("hex");
        const converted = isHex ? editable(this.#value(), chosen) : draft.typed;
        if (converted === undefined) throw new Error("These bytes cannot be edited as text.");
        Object.assign(draft, { encoding: chosen, typed: (typed.value = converted) });
        fill(errors);
      } catch (error) {
        encoding.value = draft.encoding;
        fill(errors, problem(error));
      }
    };
    const fields = [
      this.isNew && field("Key", name),
      field("Value", typed),
      field("Edit as", encoding, "Text is stored as you type it. Use Hex for other bytes."),
      errors,
    ];
    const buttons = [button("Discard", () => this.#leave(this.back)), submit("Review changes")];
    this.#show(
      above,
      card(
        "",
        "",
        form(fields, buttons, () => this.#review(above)),
      ),
    );
  }

  #value() {
    return ENCODINGS[this.draft.encoding].read(this.draft.typed);
  }

  /** @param {Api.KeyValue | undefined} current */
  #lostLease(current) {
    const effect = "Saving makes the key permanent: it will never expire.";
    return (
      this.draft.hadLease &&
      !current?.lease &&
      notice("warn", "The key no longer has its lease", effect)
    );
  }

  /** @param {Child} above */
  async #review(above) {
    const { base, name } = this.draft;
    const difference = await diffView("Your changes", decode(base?.value), this.#value());
    const text = base
      ? `The key is saved only if it is still at revision ${count(base.mod_revision)}.`
      : `${name} is created only if it does not exist.`;
    const fault = base && brokenJson(decode(base.value), this.#value());
    const warning =
      fault &&
      h("div", { role: "alert" }, notice("warn", "The value is no longer valid JSON", fault));
    const save = fault ? submit("Save anyway", "danger") : submit("Save");
    const buttons = [button("Keep editing", () => this.#edit(above)), save];
    this.#show(
      card(
        "Review your changes",
        "",
        form([warning, this.#lostLease(base), difference, h("p", "hint", text)], buttons, () =>
          this.#save(base),
        ),
      ),
    );
  }

  /** @param {Api.KeyValue | undefined} seen */
  async #save(seen) {
    const key = fromLabel(this.draft.name);
    const { isSaved, current } = await swap(key, seen, this.#value());
    if (!isSaved) return this.#conflict(current);
    toast(`Saved ${label(key)}.`);
    this.#leave(keyHref(key));
  }

  /** @param {Api.KeyValue | undefined} current */
  async #conflict(current) {
    const [base, theirs] = [this.draft.base, decode(current?.value)];
    const changed = `${base ? "changed" : "created"} at revision ${count(current?.mod_revision)}`;
    const title = `Conflict: the key was ${current ? changed : "deleted"}`;
    const advice = "Nothing was saved, and your draft is kept.";
    const sides = [
      card("Their change", "", await diffView("Their change", decode(base?.value), theirs)),
      card(
        "What saving yours would change now",
        "",
        await diffView("Your change", theirs, this.#value()),
      ),
    ];
    const buttons = [
      button("Discard mine", () => this.#leave(keyHref(fromLabel(this.draft.name)))),
      button("Keep editing", () => {
        // The user has now seen their change. A new key may yet get another name.
        if (!this.isNew) this.draft.base = current;
        this.#edit(sides[0]);
      }),
      submit("Overwrite with mine", "danger"),
    ];
    const alert = h("div", { role: "alert" }, notice("warn", title, advice));
    this.#show(
      alert,
      this.#lostLease(current),
      h("div", "columns", sides),
      form([], buttons, () => this.#save(current)),
    );
  }
}

/** @param {Visit} visit */
export function editPage(visit) {
  const key = bytesIn(visit, "key");
  const editor = loaded(
    visit.signal,
    async () =>
      new Editor(newDraft(key, await getKey(key)), false, keyHref(key), visit.signal).element,
  );
  return [heading(`Edit ${nameOf(key)}`, path(key)), editor];
}

/** @param {Visit} visit */
export function createPage(visit) {
  const prefix = bytesIn(visit, "prefix");
  return [
    heading("New key", path(prefix)),
    new Editor(newDraft(prefix), true, prefixHref(prefix), visit.signal).element,
  ];
}
