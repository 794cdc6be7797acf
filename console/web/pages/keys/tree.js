// The tree of keys. It asks the server for one page of one level at a time.

import { call, stream } from "../../api/client.js";
import { decode, encode, fromLabel, label } from "../../lib/bytes.js";
import { count, counted, size } from "../../lib/format.js";
import { bytesIn, keyHref, prefixHref } from "../../lib/route.js";
import { hasQuorum } from "../../state/cluster.js";
import { mayWrite, session } from "../../state/session.js";
import { h, patch } from "../../ui/dom.js";
import { button, loaded } from "../../ui/feedback.js";
import { ask, field, input } from "../../ui/form.js";
import { icon } from "../../ui/icons.js";
import { badge, card, code, muted, row, state, table } from "../../ui/parts.js";
import { emptied } from "./emptied.js";
import { prefixHeading } from "./parts.js";
import { copyPrefix, deletePrefix, exportPrefix, importPrefix } from "./subtree.js";

/** @import { Visit } from "../../lib/route.js" @import { Column } from "../../ui/parts.js" */

/** @type {Column[]} */
const COLUMNS = ["Name", ["Keys", "number"], ["Size", "number"], ["Revision", "number wide"]];
/** A level with nothing but one prefix is opened too, to this depth. */
const AUTOMATIC_LEVELS = 3;

/**
 * The prefixes that the user has opened, so that they are open again after a visit to a key.
 * @type {Set<Bytes>}
 */
const opened = new Set();

class Tree {
  body = h("tbody");
  /**
   * The open levels by prefix, with all pages that are loaded.
   * @type {Map<Bytes, Api.Level>}
   */
  levels = new Map();
  /**
   * The sizes that the user had measured.
   * @type {Map<Bytes, string>}
   */
  #sizes = new Map();
  /**
   * The levels in which the user has gone to a name.
   * @type {Set<Bytes>}
   */
  #partial = new Set();

  /** @param {Bytes} root @param {AbortSignal} signal */
  constructor(root, signal) {
    this.root = root;
    this.signal = signal;
  }

  /**
   * Opens a level, or loads its next page.
   * @param {Bytes} prefix
   */
  async load(prefix, automatic = AUTOMATIC_LEVELS) {
    const before = this.levels.get(prefix);
    const request = {
      prefix: encode(prefix),
      start: before?.next ?? "",
      serializable: !hasQuorum(),
    };
    const page = await call("Browse/Level", request, { signal: this.signal });
    const entries = [...(before?.entries ?? []), ...(page.entries ?? [])];
    this.levels.set(prefix, { ...page, entries });
    const only = entries.length === 1 && entries[0].is_prefix && decode(entries[0].key);
    if (only && automatic > 0 && !this.levels.has(only)) await this.load(only, automatic - 1);
    for (const inner of entries.filter((it) => it.is_prefix).map(({ key }) => decode(key))) {
      if (opened.has(inner) && !this.levels.has(inner)) await this.load(inner);
    }
    this.#show();
  }

  #show() {
    patch(this.body, this.#rows(this.root, 0));
  }

  /** @param {Bytes} prefix */
  async #toggle(prefix) {
    opened.delete(prefix);
    if (this.levels.delete(prefix)) return this.#show();
    opened.add(prefix);
    await this.load(prefix);
  }

  /** Lists a level from a name on. @param {Bytes} prefix */
  async #jump(prefix) {
    const name = input({ class: "mono" });
    const fields = field("Name", name, "The list starts there. Leave it empty for the beginning.");
    await ask({ title: "Go to a name", verb: "Go" }, fields, async () => {
      this.levels.set(prefix, { next: encode(prefix + fromLabel(name.value)) });
      this.#partial.add(prefix);
      await this.load(prefix, 0);
    });
  }

  /** @param {Bytes} prefix */
  async #measure(prefix) {
    try {
      for await (const { measured_keys, keys, bytes } of stream(
        "Browse/Measure",
        { prefix: encode(prefix) },
        this.signal,
      )) {
        const percent = Math.floor((100 * Number(measured_keys ?? 0)) / Number(keys));
        this.#sizes.set(prefix, measured_keys === keys ? size(bytes) : `${percent} %`);
        this.#show();
      }
    } catch (error) {
      this.#sizes.delete(prefix);
      this.#show();
      throw error;
    }
  }

  /** @param {Api.LevelEntry} entry */
  #size({ key, bytes, is_estimate }) {
    const prefix = decode(key);
    if (!is_estimate) return size(bytes);
    const measure = button(
      "Measure",
      () => this.#measure(prefix),
      "link",
      `Measure ${label(prefix)}`,
    );
    return this.#sizes.get(prefix) ?? measure;
  }

  /** @param {Bytes} prefix @param {number} depth @returns {HTMLElement[]} */
  #rows(prefix, depth) {
    const { entries = [], next } = this.levels.get(prefix) ?? {};
    const indent = () => Array.from({ length: depth }, () => h("span", "indent"));
    const rows = entries.flatMap((entry) => {
      const key = decode(entry.key);
      const name = key === prefix ? muted("(the prefix itself)") : label(key.slice(prefix.length));
      if (!entry.is_prefix) {
        const title = h(
          "div",
          "node",
          indent(),
          h("span", "spacer"),
          icon("file"),
          h("a", { href: keyHref(key) }, name),
          entry.lease && badge("info", "Lease"),
        );
        return [row(COLUMNS, entry.key, [title, "", size(entry.bytes), count(entry.mod_revision)])];
      }
      const toggle = button(
        icon("chevron"),
        () => this.#toggle(key),
        "plain toggle",
        `Contents of ${label(key)}`,
      );
      toggle.ariaExpanded = String(this.levels.has(key));
      const title = h(
        "div",
        "node prefix",
        indent(),
        toggle,
        icon("folder"),
        h("a", { href: prefixHref(key) }, name),
      );
      const own = row(COLUMNS, `${entry.key}/`, [title, count(entry.keys), this.#size(entry), ""]);
      return [own, ...this.#rows(key, depth + 1)];
    });
    if (!next && !this.#partial.has(prefix)) return rows;
    const more = h(
      "div",
      "node",
      indent(),
      h("span", "spacer"),
      next && button("Show more", () => this.load(prefix), "small"),
      button("Go to a name", () => this.#jump(prefix), "small"),
    );
    return [...rows, row(COLUMNS, `more ${encode(prefix)}`, [more, "", "", ""])];
  }
}

/** @param {Bytes} prefix */
function empty(prefix) {
  const title = prefix === "" ? "No keys yet" : "No keys under this prefix";
  if (!session.isRoot) return state("key", title, "Only the keys that you may read are listed.");
  return state("key", title, [
    "Create one here, or run ",
    code("instarctl put greeting hello"),
    ".",
  ]);
}

/** @param {Visit} visit */
export function treePage(visit) {
  const prefix = bytesIn(visit, "prefix");
  const content = loaded(visit.signal, async () => {
    const tree = new Tree(prefix, visit.signal);
    await tree.load(prefix);
    const keys = Number(tree.levels.get(prefix)?.keys ?? 0);
    const actions = [
      mayWrite() && button("Import", () => importPrefix(prefix), "small"),
      keys > 0 && button("Export", () => exportPrefix(prefix), "small"),
      keys > 0 && mayWrite() && button("Copy", () => copyPrefix(prefix), "small"),
      keys > 0 && mayWrite() && button("Delete", () => deletePrefix(prefix), "small risky"),
    ];
    if (keys > 0) return card(counted(keys, "key"), actions, table("Keys", COLUMNS, tree.body));
    return [emptied(prefix, visit.signal), card(counted(keys, "key"), actions, empty(prefix))];
  });
  return [...prefixHeading(visit, prefix), content];
}
