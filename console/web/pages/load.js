// Which clients and keys cause the load, and what takes the space: the views of `instarctl top`.
// A click on a row narrows the view: from a client to its prefixes, and from a prefix to its keys.

import { call, stream } from "../api/client.js";
import { decode, encode, fromText, label } from "../lib/bytes.js";
import { count, hexId, latency, measured, size } from "../lib/format.js";
import { bytesIn, go, href, keyHref } from "../lib/route.js";
import { memberName } from "../state/cluster.js";
import { session } from "../state/session.js";
import { fill, h } from "../ui/dom.js";
import { button, live, loaded } from "../ui/feedback.js";
import { icon } from "../ui/icons.js";
import {
  bar,
  card,
  code,
  figure,
  heading,
  link,
  muted,
  notice,
  rootOnly,
  row,
  state,
  table,
  tabs,
} from "../ui/parts.js";

/**
 * @import { Visit } from "../lib/route.js" @import { Child } from "../ui/dom.js"
 * @import { Column } from "../ui/parts.js"
 */

const POLL_MS = 2000;
const ROWS = 50;
const SHORT_LIST = 10;
/** The name of each view, and the title of its first column. */
const VIEWS = {
  client: ["Clients", "Client"],
  prefix: ["Prefixes", "Prefix"],
  key: ["Keys", "Key"],
  method: ["Methods", "Method"],
  size: ["Size", ""],
};
/** The parts of the address that select what is counted. */
const FILTERS = { client: "Client", agent: "User agent", prefix: "Prefix" };

/** @param {number} [time] @param {number} [requests] */
const average = (time = 0, requests = 0) => (time && requests ? latency(time / requests) : "–");

/** @type {[title: string, sort: string, kind: string, show: (usage: Api.Usage) => string][]} */
const MEASURES = [
  ["Requests/s", "REQUESTS", "", (it) => measured(it.requests ?? 0)],
  ["In/s", "BYTES_IN", "wide", (it) => size(it.bytes_in)],
  ["Out/s", "BYTES_OUT", "wide", (it) => size(it.bytes_out)],
  ["Time", "SERVER_TIME", "wide", (it) => average(it.server_time, it.requests)],
  ["Queue", "QUEUE_TIME", "wide", (it) => average(it.queue_time, it.requests)],
  ["Refused/s", "REFUSED", "wide", (it) => measured(it.refused ?? 0)],
  ["Watchers", "WATCHERS", "wide", (it) => count(it.watchers)],
  ["Lag", "LAG", "wide", (it) => count(it.lag)],
  ["Leases", "LEASES", "wide", (it) => count(it.leases)],
];

/** @param {Visit} visit @param {Record<string, string | undefined>} changes */
const changed = (visit, changes) =>
  href("load", { ...Object.fromEntries(visit.query), ...changes });

/** @param {boolean} [isEstimate] */
function estimate(isEstimate) {
  return isEstimate && h("span", { class: "muted", title: "An estimate" }, " ≈");
}

const ESTIMATES = h("p", "hint", "≈ An estimate: there were too many names to count each one.");

/** @param {Visit} visit @param {string} by @param {Api.TopRow} of @returns {Child} */
function nameOf(visit, by, { client, user_agent = "", method, key }) {
  const name = label(decode(key));
  if (by === "key") return link(keyHref(decode(key)), code(name));
  if (by === "prefix") {
    // No filter selects the keys without a prefix.
    return name ? link(changed(visit, { by: "key", prefix: name }), code(name)) : "No prefix";
  }
  if (by === "method" || !client) return method ?? muted("Others");
  return link(changed(visit, { by: "prefix", client, agent: user_agent }), h("strong", "", client));
}

/** @param {Visit} visit @param {keyof typeof VIEWS} by @param {Api.Top} top */
function usageTable(visit, by, { rows = [], total = {} }) {
  if (rows.length === 0) return state("search", "No requests in the last seconds");
  /** @param {string} title @param {string} sort */
  const sorter = (title, sort) => {
    const isCurrent = sort === (visit.query.get("sort") ?? "");
    const attributes = { "href": changed(visit, { sort }), "aria-current": isCurrent && "true" };
    return h("a", attributes, title, isCurrent && " ↓");
  };
  /** @type {Column[]} */
  const columns = [VIEWS[by][1], [sorter("Load", ""), "number"]];
  for (const [title, sort, kind] of MEASURES) columns.push([sorter(title, sort), `number ${kind}`]);
  const shown = rows.map((it) => {
    const { usage = {}, client, user_agent, method, key } = it;
    const share = (100 * (usage.work ?? 0)) / (total.work ?? 1);
    const title = label(fromText(user_agent ?? ""));
    const agent = title && h("div", { class: "hint", title }, title);
    return row(columns, JSON.stringify([client, user_agent, method, key]), [
      [nameOf(visit, by, it), estimate(it.is_estimate), agent],
      h(
        "span",
        "gauge",
        bar("Share of the load", share, 100),
        h("span", "", `${share.toFixed(0)} %`),
      ),
      ...MEASURES.map(([, , , show]) => show(usage)),
    ]);
  });
  return h("div", "usage", table(VIEWS[by][0], columns, shown));
}

/** @param {Visit} visit @param {keyof typeof VIEWS} by */
async function traffic(visit, by) {
  const { query, signal } = visit;
  const client = query.get("client") ?? undefined;
  const request = {
    by: by.toUpperCase(),
    sort: MEASURES.find(([, sort]) => sort === query.get("sort"))?.[1] ?? "WORK",
    limit: ROWS,
    prefix: encode(bytesIn(visit, "prefix")),
    client,
    user_agent: query.get("agent") ?? undefined,
  };
  const top = await call("Load/Top", request, { signal });
  const { total = {}, members = [], rows = [] } = top;
  const missing = members
    .filter(({ error }) => error)
    .map(({ id, error }) => notice("warn", `${memberName(id)} is not included`, `Why: ${error}.`));
  const totals = [
    figure("Requests", measured(total.requests ?? 0), "per second"),
    figure("In", size(total.bytes_in), "per second"),
    figure("Out", size(total.bytes_out), "per second"),
    figure("Queue time", average(total.queue_time, total.requests), "per request"),
    figure("Watchers", count(total.watchers), `Largest lag: ${count(total.lag)}`),
  ];
  return [
    missing,
    h("dl", "figures", totals),
    card("", "", usageTable(visit, by, top)),
    rows.some((it) => it.is_estimate) && ESTIMATES.cloneNode(true),
  ];
}

/** @param {string} title @param {string[]} titles @param {Child[][]} rows */
function list(title, [first, ...others], rows) {
  /** @type {Column[]} */
  const columns = [first, ...others.map((it) => /** @type {Column} */ ([it, "number"]))];
  const shown = rows.map((cells, at) => row(columns, String(at), cells));
  return rows.length > 0 && card(title, "", table(title, columns, shown));
}

/** @param {Visit} visit @param {Api.Sizes} sizes */
function sizeLists(visit, sizes) {
  const { total = {}, prefixes = [], leases = [] } = sizes;
  const ofPrefixes = prefixes.map((it) => {
    const prefix = label(decode(it.prefix));
    const name = prefix ? link(changed(visit, { prefix }), code(prefix)) : "No prefix";
    const numbers = [count(it.keys), size(it.live_bytes), size(it.history_bytes)];
    return [[name, estimate(it.is_estimate)], ...numbers, measured(it.revisions_per_second ?? 0)];
  });
  const ofKeys = (/** @type {Api.KeySize[]} */ keys = []) =>
    keys.slice(0, SHORT_LIST).map(({ key, bytes, version }) => {
      return [link(keyHref(decode(key)), code(label(decode(key)))), size(bytes), count(version)];
    });
  const ofLeases = leases.slice(0, SHORT_LIST).map(({ id, keys, key, is_estimate }) => {
    const name = link(href("leases/lease", { id: hexId(id) }), code(hexId(id)));
    return [[name, estimate(is_estimate), h("div", "hint", label(decode(key)))], count(keys)];
  });
  const totals = [
    figure("Keys", count(total.keys), `At revision ${count(sizes.revision)}`),
    figure("Live", size(total.live_bytes), "Keys and values"),
    figure("History", size(total.history_bytes), "A compaction frees it"),
    figure("Revisions", measured(total.revisions_per_second ?? 0), "per second"),
  ];
  return [
    h("dl", "figures", totals),
    list("Prefixes", ["Prefix", "Keys", "Live", "History", "Revisions/s"], ofPrefixes),
    h(
      "div",
      "columns",
      list("Largest keys", ["Key", "Size", "Version"], ofKeys(sizes.largest_keys)),
      list("Most rewritten keys", ["Key", "Size", "Version"], ofKeys(sizes.most_rewritten_keys)),
      list("Leases with the most keys", ["Lease", "Keys"], ofLeases),
    ),
    [...prefixes, ...leases].some((it) => it.is_estimate) && ESTIMATES.cloneNode(true),
  ];
}

/**
 * It reads all data, so it runs once.
 * @param {Visit} visit
 */
function space(visit) {
  const progress = h("div");
  const result = loaded(visit.signal, async () => {
    const request = { prefix: encode(bytesIn(visit, "prefix")), limit: ROWS };
    try {
      for await (const sizes of stream("Load/Sizes", request, visit.signal)) {
        if (sizes.total) return sizeLists(visit, sizes);
        fill(progress, bar("Progress", sizes.progress ?? 0, 1));
      }
      throw new Error("The scan ended without a result.");
    } finally {
      fill(progress);
    }
  });
  return [progress, result];
}

/** @param {Visit} visit */
export function loadPage(visit) {
  const views = /** @type {(keyof typeof VIEWS)[]} */ (Object.keys(VIEWS));
  const by = views.find((it) => it === visit.query.get("by")) ?? "client";
  const isSize = by === "size";
  const top = isSize
    ? heading("Load", "What takes the space.", button("Measure again", go))
    : heading("Load", "The requests of the last ten seconds, on all members.");
  if (!session.isRoot) return [top, rootOnly()];
  const filters = Object.entries(FILTERS).flatMap(([name, title]) => {
    const value = visit.query.get(name);
    const text = `${title}: ${label(fromText(value ?? "")) || "none"}`;
    const remove = () => go(changed(visit, { [name]: undefined }));
    const applies = value !== null && (!isSize || name === "prefix");
    return applies
      ? [button([text, icon("cross")], remove, "small", `Remove the filter ${text}`)]
      : [];
  });
  const poll = () =>
    live(
      visit.signal,
      () => POLL_MS,
      () => traffic(visit, by),
    ).element;
  return [
    top,
    tabs(views.map((it) => [VIEWS[it][0], changed(visit, { by: it }), it === by])),
    filters.length > 0 && h("div", "actions filters", filters),
    isSize ? space(visit) : poll(),
  ];
}
