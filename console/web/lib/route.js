// The address of a page: `#/path?name=value`. It is all in the fragment, so a link can be shared
// but keys never reach the access log of a proxy.

import { fromLabel, label } from "./bytes.js";

/**
 * What a page gets. Its signal aborts when the user leaves it.
 * @typedef {{ path: string, query: URLSearchParams, signal: AbortSignal }} Visit
 */

/**
 * Values that are not set are left out. An empty one is kept, because it can be a filter.
 * @param {string} path @param {Record<string, string | undefined>} [values]
 */
export function href(path, values = {}) {
  const given = Object.entries(values).flatMap(([name, value]) =>
    value === undefined ? [] : [[name, value]],
  );
  const query = new URLSearchParams(given).toString().replaceAll("%2F", "/");
  return `#/${path}${query && "?"}${query}`;
}

/** @param {Bytes} key @param {Record<string, string>} [more] */
export const keyHref = (key, more) => href("keys/key", { key: label(key), ...more });

/** @param {Bytes} prefix @param {string} [path] */
export const prefixHref = (prefix, path = "keys") =>
  href(path, { prefix: label(prefix) || undefined });

/** @param {Visit} visit @param {string} name @returns {Bytes} */
export const bytesIn = (visit, name) => fromLabel(visit.query.get(name) ?? "");

export function current() {
  const [path, ...query] = location.hash.replace(/^#\/?/, "").split("?");
  return { path: path || "cluster", query: new URLSearchParams(query.join("?")) };
}

/**
 * Shows a page, or loads it again if it is the current one.
 * @param {string} [address]
 */
export function go(address = location.hash) {
  if (address === location.hash) dispatchEvent(new HashChangeEvent("hashchange"));
  else location.hash = address;
}
