// The versions of a key, the difference between any two, undo and revert.
//
// Each version is read at the revision before the next one. That ends where the key was created;
// anything earlier is found only by a watch from the oldest revision, which the user must ask for.

import { call } from "../../api/client.js";
import { isCompacted } from "../../api/error.js";
import { getKey } from "../../api/keys.js";
import { watch } from "../../api/watch.js";
import { decode, encode } from "../../lib/bytes.js";
import { count, hexId, size } from "../../lib/format.js";
import { bytesIn, keyHref } from "../../lib/route.js";
import { mayWrite } from "../../state/session.js";
import { fill, h, patch } from "../../ui/dom.js";
import { button, failure, loaded } from "../../ui/feedback.js";
import { field, select } from "../../ui/form.js";
import { card, code, link, muted, notice, row, state, table } from "../../ui/parts.js";
import { diffView } from "../../ui/value.js";
import { authors, keyHeading } from "./parts.js";
import { revertJob, revertKey, revisionTimes } from "./undo.js";
import { changeBadge } from "./watch.js";

/** @import { Visit } from "../../lib/route.js" @import { Column } from "../../ui/parts.js" */

const PAGE_VERSIONS = 20;
/** The most versions that a search keeps, newest first. */
const KEPT_VERSIONS = 200;

/** @param {Api.KeyValue} version @param {Api.KeyValue | undefined} current */
async function leaseNote({ lease }, current) {
  if (lease === current?.lease) return undefined;
  if (lease && (await call("Lease/LeaseTimeToLive", { ID: lease, keys: false })).TTL !== "-1") {
    return notice("info", `The key gets its lease ${hexId(lease)} back`);
  }
  const cause = lease ? "The lease of that version is gone" : "That version had no lease";
  return notice("warn", cause, "The key is written without a lease, and never expires.");
}

/** @param {Bytes} key @param {Api.KeyValue} version */
async function revert(key, version) {
  const current = await getKey(key);
  const text = `Writes the value of revision ${count(version.mod_revision)} as a new revision.`;
  const notes = [h("p", "", text), await leaseNote(version, current)];
  await revertKey("Revert", notes, revertJob(key, version, current, true), current);
}

/** @param {Bytes} key @param {Api.WatchEvent} last The key's newest version. */
async function undoChange(key, { kv, type }) {
  const [current, revision] = [type ? undefined : kv, count(kv.mod_revision)];
  const before = await getKey(key, { revision: String(BigInt(kv.mod_revision) - 1n) });
  const command = code(`instarctl undo --rev ${kv.mod_revision}`);
  const text = [
    h(
      "p",
      "",
      before ? `Makes the key what it was before revision ${revision}.` : "Deletes the key.",
    ),
    h("p", "", "To undo all of that revision, run ", command, "."),
  ];
  await revertKey("Undo", text, revertJob(key, before, current), current);
}

class History {
  list = h("div");
  comparison = h("div", "stack");
  /**
   * Newest first.
   * @type {Api.WatchEvent[]}
   */
  #versions = [];
  /** @type {"more" | "created" | "compacted" | "searching"} */
  #end = "more";
  /** @type {Map<string, string>} */
  #authors = new Map();
  /** @type {(revision: Api.Int) => string} */
  #timeOf = () => "";
  /** Lists the versions that were loaded since the comparison was shown. */
  #updateChoices = () => {};

  /** @param {Bytes} key @param {AbortSignal} signal */
  constructor(key, signal) {
    this.key = key;
    this.signal = signal;
  }

  /** @param {boolean} searches Whether the user has asked for deleted versions. */
  async start(searches) {
    await this.#older();
    if (searches) this.#searchAll();
    this.#timeOf = await revisionTimes(this.signal);
    this.#show();
    void authors(this.key, this.signal).then((found) => {
      this.#authors = found;
      this.#show();
    });
    if (this.#versions.length > 0) await this.#compare(this.#versions[0]);
  }

  async #older() {
    for (let read = 0; read < PAGE_VERSIONS && this.#end === "more"; read++) {
      const last = this.#versions.at(-1)?.kv.mod_revision;
      try {
        const kv = await getKey(this.key, { revision: last && String(BigInt(last) - 1n) });
        if (kv) this.#versions.push({ kv });
        if (!kv || kv.version === "1") this.#end = "created";
      } catch (error) {
        if (!isCompacted(error)) throw error;
        this.#end = "compacted";
      }
    }
    this.#show();
  }

  /** The watch stays open, so later changes appear too. */
  async #search() {
    this.#end = "searching";
    this.#show();
    const request = { key: encode(this.key), start_revision: "1" };
    for await (const response of watch(request, this.signal)) {
      if (!response?.events) continue;
      const all = new Map(
        [...this.#versions, ...response.events].map((it) => [it.kv.mod_revision, it]),
      );
      const sorted = [...all.values()].sort(
        (a, b) => Number(b.kv.mod_revision) - Number(a.kv.mod_revision),
      );
      this.#versions = sorted.slice(0, KEPT_VERSIONS);
      this.#show();
    }
  }

  /**
   * The list may end before the previous version, so that is read from the store.
   * @param {Api.WatchEvent} version @returns {Promise<Api.KeyValue | "none" | "compacted">}
   */
  async #previous({ kv }) {
    if (kv.version === "1") return "none";
    try {
      return (await getKey(this.key, { revision: String(BigInt(kv.mod_revision) - 1n) })) ?? "none";
    } catch (error) {
      if (!isCompacted(error)) throw error;
      return "compacted";
    }
  }

  /** @param {Api.WatchEvent} after */
  async #compare(after) {
    const before = await this.#previous(after);
    const pair = typeof before === "string" ? [after.kv] : [after.kv, before];
    const known = () =>
      new Map([...this.#versions.map(({ kv }) => kv), ...pair].map((kv) => [kv.mod_revision, kv]));
    const [from, to, shown] = [select([]), select([]), h("div")];
    const list = (/** @type {string[]} */ ...chosen) => {
      /** @type {[string, string][]} */
      const choices = [...known().keys()].map((revision) => [revision, count(revision)]);
      /** @type {[string, string][]} */
      const others = before === "compacted" ? [[before, "Compacted"]] : [];
      fill(from, ...select([...choices, ...others, ["none", "Nothing"]]).options);
      fill(to, ...select(choices).options);
      [from.value, to.value] = chosen;
    };
    list(typeof before === "string" ? before : before.mod_revision, after.kv.mod_revision);
    this.#updateChoices = () => list(from.value, to.value);
    const value = (/** @type {string} */ revision) => decode(known().get(revision)?.value);
    const show = () =>
      fill(
        shown,
        from.value === "compacted"
          ? state("clock", "The previous version has been compacted", "What changed is unknown.")
          : loaded(this.signal, () => diffView("Difference", value(from.value), value(to.value))),
      );
    from.onchange = to.onchange = show;
    show();
    fill(this.comparison, card("Difference", [field("From", from), field("To", to)], shown));
    this.comparison.scrollIntoView({ block: "nearest" });
  }

  #searchAll() {
    void this.#search().catch((error) => fill(this.comparison, failure(error)));
  }

  /**
   * The page of a version. A compaction may have removed the revision at which the oldest one was
   * written, so that one is read just before the next.
   * @param {number} at
   */
  #address(at) {
    const [{ kv }, newer] = [this.#versions[at], this.#versions[at - 1]?.kv.mod_revision];
    const isOldest = at === this.#versions.length - 1 && this.#end !== "more";
    const readable = isOldest ? newer && String(BigInt(newer) - 1n) : kv.mod_revision;
    return keyHref(this.key, readable ? { revision: readable } : {});
  }

  #ending() {
    return {
      more: button("Show older versions", () => this.#older(), "small"),
      created: button("Search for deleted versions", () => this.#searchAll(), "small"),
      compacted: muted("Older versions have been compacted."),
      searching: muted("Versions since the last compaction appear as they are found."),
    }[this.#end];
  }

  #show() {
    /** @type {Column[]} */
    const columns = [
      "Revision",
      ["Time", "wide"],
      "Change",
      ["Size", "number wide"],
      ["Actions", "controls"],
    ];
    if (this.#authors.size > 0) columns.splice(4, 0, ["Changed by", "wide"]);
    const rows = this.#versions.map((version, at) => {
      const { kv, type } = version;
      const revision = count(kv.mod_revision);
      const actions = [
        button("Diff", () => this.#compare(version), "small", `Diff of revision ${revision}`),
        mayWrite() &&
          at === 0 &&
          button("Undo", () => undoChange(this.key, version), "small", `Undo revision ${revision}`),
        mayWrite() &&
          at > 0 &&
          !type &&
          button("Revert", () => revert(this.key, kv), "small", `Revert to revision ${revision}`),
      ];
      const name = type ? revision : link(this.#address(at), revision);
      const author = this.#authors.size > 0 ? [this.#authors.get(kv.mod_revision)] : [];
      return row(columns, kv.mod_revision, [
        name,
        this.#timeOf(kv.mod_revision),
        changeBadge(version),
        !type && size(decode(kv.value).length),
        ...author,
        actions,
      ]);
    });
    const content =
      rows.length > 0 ? table("Versions", columns, rows) : state("key", "The key does not exist");
    this.#updateChoices();
    patch(this.list, card("Versions", "", content, h("footer", "", this.#ending())));
  }
}

/** @param {Visit} visit */
export function historyPage(visit) {
  const key = bytesIn(visit, "key");
  const content = loaded(visit.signal, async () => {
    const history = new History(key, visit.signal);
    await history.start(visit.query.has("deleted"));
    return [history.comparison, history.list];
  });
  return [...keyHeading(visit, key), content];
}
