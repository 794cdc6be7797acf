// What the pages about keys share: the path at the top, the tabs and the audit module's records.

import { call } from "../../api/client.js";
import { decode, encode, fromText, label, text } from "../../lib/bytes.js";
import { moment } from "../../lib/format.js";
import { go, href, keyHref, prefixHref } from "../../lib/route.js";
import { mayWrite } from "../../state/session.js";
import { h } from "../../ui/dom.js";
import { input } from "../../ui/form.js";
import { icon } from "../../ui/icons.js";
import { heading, link, tabs } from "../../ui/parts.js";

/** @import { Visit } from "../../lib/route.js" @import { Child } from "../../ui/dom.js" */

const AUDIT_RECORDS = 200;

/**
 * The prefix that a key is listed under.
 * @param {Bytes} key
 */
export const parentOf = (key) => key.slice(0, key.lastIndexOf("/") + 1);

/**
 * Links to each prefix of a key.
 * @param {Bytes} key
 */
export function path(key) {
  const links = [...key.matchAll(/[^/]*\/|[^/]+$/g)].map(({ 0: part, index }) =>
    part.endsWith("/")
      ? link(prefixHref(key.slice(0, index + part.length)), label(part))
      : label(part),
  );
  const all = link(prefixHref(""), "All keys");
  return h(
    "nav",
    { "class": "path", "aria-label": "Path" },
    all,
    key !== "" && h("code", "", links),
  );
}

/** @param {Bytes} prefix */
function searchBox(prefix) {
  const typed = input({
    "type": "search",
    "placeholder": "Search keys and values",
    "aria-label": "Search keys and values",
  });
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    go(href("keys/search", { prefix: label(prefix), text: typed.value }));
  };
  return h("form", { role: "search", class: "find", onsubmit }, icon("search"), typed);
}

/**
 * The top of a page about a prefix.
 * @param {Visit} visit @param {Bytes} prefix
 */
export function prefixHeading(visit, prefix) {
  const create = h(
    "a",
    { class: "button primary", href: prefixHref(prefix, "keys/new") },
    icon("plus"),
    "New key",
  );
  const views = [
    ["Browse", "keys"],
    ["Search", "keys/search"],
    ["Watch", "keys/watch"],
  ];
  return [
    heading("Keys", path(prefix), visit.path === "keys" && searchBox(prefix), mayWrite() && create),
    tabs(views.map(([name, view]) => [name, prefixHref(prefix, view), view === visit.path])),
  ];
}

/** @param {Bytes} key */
export const nameOf = (key) => label(/[^/]*\/?$/.exec(key)?.[0] ?? key);

/**
 * The top of a page about a key.
 * @param {Visit} visit @param {Bytes} key @param {...Child} actions
 */
export function keyHeading(visit, key, ...actions) {
  const history = href("keys/history", { key: label(key) });
  const isHistory = visit.path === "keys/history";
  return [
    heading(nameOf(key), path(key), ...actions),
    tabs([
      ["Value", keyHref(key), !isHistory],
      ["History", history, isHistory],
    ]),
  ];
}

/**
 * Who made the recent changes to a key, by revision. Empty if no audit module answers this user.
 * @param {Bytes} key @param {AbortSignal} signal @returns {Promise<Map<string, string>>}
 */
export async function authors(key, signal) {
  const argument = encode(fromText(JSON.stringify({ key: text(key) ?? "", limit: AUDIT_RECORDS })));
  try {
    const { result } = await call(
      "Module/Query",
      { name: "audit", procedure: "list", argument },
      { signal },
    );
    /** @type {unknown} */
    const parsed = JSON.parse(text(decode(result)) ?? "");
    const { records } = /** @type {{ records: Record<string, string | undefined>[] }} */ (parsed);
    const own = records.filter((record) => record.key === text(key));
    return new Map(
      own.map(({ revision, user, actor, time = "" }) => {
        return [String(revision), `${user ?? actor}, ${moment(new Date(time))}`];
      }),
    );
  } catch {
    // Most clusters have no audit module, and most users may not query it.
    return new Map();
  }
}
