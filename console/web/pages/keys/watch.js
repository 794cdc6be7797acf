// Shows the changes under a prefix as they happen. After an outage it resumes without a gap.

import { watch } from "../../api/watch.js";
import { decode, label, prefixRange, readable } from "../../lib/bytes.js";
import { clock, count, counted, size } from "../../lib/format.js";
import { bytesIn, keyHref } from "../../lib/route.js";
import { h, patch } from "../../ui/dom.js";
import { button, failure, toast } from "../../ui/feedback.js";
import { badge, card, code, link, muted, row, state, table } from "../../ui/parts.js";
import { prefixHeading } from "./parts.js";

/** @import { Visit } from "../../lib/route.js" @import { Column } from "../../ui/parts.js" */

const KEPT_EVENTS = 200;
const PREVIEW_CHARACTERS = 80;
/** The table is redrawn at most this often, however fast events arrive. */
const REDRAW_MS = 200;
/** @type {Column[]} */
const COLUMNS = [["Received", "wide"], "Change", "Key", "Value", ["Revision", "number wide"]];

/** @param {Api.WatchEvent} event */
export function changeBadge({ type, kv }) {
  if (type === "DELETE") return badge("bad", "Delete");
  return kv.version === "1" ? badge("good", "Create") : badge("info", "Update");
}

/**
 * Keeps only what the table shows.
 * @param {Api.WatchEvent} event
 */
function summarise(event) {
  const { key, mod_revision: revision } = event.kv;
  const [value, time] = [decode(event.kv.value), clock(new Date())];
  const text = readable(value)
    ?.slice(0, PREVIEW_CHARACTERS + 1)
    .replace(/\s+/g, " ");
  const preview = text && text.length > PREVIEW_CHARACTERS ? `${text.slice(0, -1)}…` : text;
  const [change, bytes] = [changeBadge(event), size(value.length)];
  const shown = event.type === "DELETE" ? String(BigInt(revision) - 1n) : revision;
  const name = link(keyHref(decode(key), { revision: shown }), code(label(decode(key))));
  const cells = [
    muted(time),
    change,
    name,
    preview === undefined ? muted(`${bytes}, binary`) : code(preview),
    count(revision),
  ];
  return row(COLUMNS, `${revision} ${key}`, cells);
}

class Watch {
  status = h("div", "toolbar");
  body = h("tbody");
  ending = h("div");
  /**
   * Events that the table does not show yet.
   * @type {Api.WatchEvent[]}
   */
  #waiting = [];
  #received = 0;
  #isPaused = false;
  #isConnected = false;
  /** @type {unknown} */
  #error = undefined;

  /** @param {Bytes} prefix @param {AbortSignal} signal */
  async follow(prefix, signal) {
    try {
      const request = { ...prefixRange(prefix), progress_notify: true };
      for await (const response of watch(request, signal)) {
        this.#isConnected = response !== undefined;
        if (response) this.#receive(response);
      }
    } catch (error) {
      this.#error = error;
    }
  }

  /** @param {Api.WatchResponse} response */
  #receive({ events = [], compact_revision }) {
    if (compact_revision) {
      toast(
        `Changes before revision ${count(compact_revision)} may be missing: they were compacted.`,
        "bad",
      );
    }
    this.#received += events.length;
    this.#waiting = [...this.#waiting, ...events].slice(-KEPT_EVENTS);
  }

  draw() {
    if (!this.#isPaused) this.body.prepend(...this.#waiting.splice(0).reverse().map(summarise));
    while (this.body.children.length > KEPT_EVENTS) this.body.lastElementChild?.remove();
    const connection = this.#isConnected ? badge("good", "Live") : badge("warn", "Connecting");
    const kept = this.#received > KEPT_EVENTS && `, the last ${KEPT_EVENTS} shown`;
    const pause = button(
      this.#isPaused ? "Resume" : "Pause",
      () => (this.#isPaused = !this.#isPaused),
      "small",
    );
    patch(
      this.status,
      this.#error ? badge("bad", "Ended") : connection,
      h("span", "grow", counted(this.#received, "change"), kept),
      pause,
    );
    const idle =
      this.body.children.length === 0 &&
      state("clock", "Waiting for changes", "Puts and deletes appear here as they happen.");
    patch(this.ending, this.#error ? failure(this.#error) : idle);
  }
}

/** @param {Visit} visit */
export function watchPage(visit) {
  const [prefix, changes] = [bytesIn(visit, "prefix"), new Watch()];
  void changes.follow(prefix, visit.signal);
  const timer = setInterval(() => changes.draw(), REDRAW_MS);
  visit.signal.addEventListener("abort", () => clearInterval(timer));
  changes.draw();
  return [
    ...prefixHeading(visit, prefix),
    card("", "", changes.status, table("Changes", COLUMNS, changes.body), changes.ending),
  ];
}
