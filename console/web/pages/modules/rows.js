// A module's private rows and timers, one page at a time.

import { call } from "../../api/client.js";
import { decode, label } from "../../lib/bytes.js";
import { duration, size } from "../../lib/format.js";
import { fill, h } from "../../ui/dom.js";
import { button, loaded } from "../../ui/feedback.js";
import { card, code, row, state, table } from "../../ui/parts.js";

/** @import { Column } from "../../ui/parts.js" */

/** The bytes of a value that are shown. `instarctl module rows -w json` prints all. */
const SHOWN_BYTES = 200;
/** @type {Column[]} */
const ROW_COLUMNS = ["Key", ["Size", "number"], "Value"];
/** @type {Column[]} */
const TIMER_COLUMNS = ["Name", ["Size", "number"], "Payload", "Due in", "Repeats every"];

/** @param {Api.Base64 | undefined} encodedKey @param {Api.Base64 | undefined} encodedValue */
function cells(encodedKey, encodedValue) {
  const [key, value] = [decode(encodedKey), decode(encodedValue)];
  const shown = code(label(value.slice(0, SHOWN_BYTES)), value.length > SHOWN_BYTES && "…");
  return [code(label(key)), size(key.length + value.length), shown];
}

/** @param {Api.Int} [ms] */
const time = (ms = "0") => duration(Math.ceil(Number(ms) / 1000));

/** @param {Api.ModuleRows} page */
function tables({ rows = [], timers = [] }) {
  if (rows.length + timers.length === 0) return card("", "", state("file", "No rows or timers"));
  const shownRows = rows.map(({ key, value }) => row(ROW_COLUMNS, key ?? "", cells(key, value)));
  const shownTimers = timers.map(({ name, payload, due_in_ms, every_ms }) =>
    row(TIMER_COLUMNS, name ?? "", [
      ...cells(name, payload),
      time(due_in_ms),
      every_ms ? time(every_ms) : "Never",
    ]),
  );
  return [
    rows.length > 0 && card("Private rows", "", table("Private rows", ROW_COLUMNS, shownRows)),
    timers.length > 0 && card("Timers", "", table("Timers", TIMER_COLUMNS, shownTimers)),
  ];
}

/** @param {string} name @param {AbortSignal} signal */
export function rowsView(name, signal) {
  const view = h("div");
  /** @param {Api.Base64} page_token */
  const show = (page_token) => {
    const page = loaded(signal, async () => {
      const found = await call("Module/Rows", { name, page_token }, { signal });
      const next = found.next_page_token;
      const buttons = [
        page_token !== "" && button("First page", () => show("")),
        next !== undefined && button("Next page", () => show(next)),
      ];
      return h("div", "stack", tables(found), h("div", "actions", buttons));
    });
    fill(view, page);
  };
  show("");
  return view;
}
