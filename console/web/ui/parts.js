// The parts from which pages are made.

import { h } from "./dom.js";
import { icon } from "./icons.js";

/**
 * @import { Child } from "./dom.js"
 * @import { Icon } from "./icons.js"
 * @typedef {"good" | "warn" | "bad" | "info" | "neutral"} Tone
 */

/**
 * The top of a page. It also names the tab.
 * @param {string} title @param {Child} lead @param {...Child} actions
 */
export function heading(title, lead, ...actions) {
  document.title = `${title} · Instar`;
  const text = h("div", "", h("h1", "", title), lead && h("div", "lead", lead));
  return h("header", "heading", text, h("div", "actions", actions));
}

/** @param {Child} title @param {Child} actions @param {...Child} content */
export function card(title, actions, ...content) {
  const top = title && h("header", "", h("h2", "", title), h("div", "actions", actions));
  return h("section", "card", top, content);
}

/** @param {Tone} tone @param {...Child} text */
export const badge = (tone, ...text) => h("span", `badge ${tone}`, text);

/** @param {...Child} text */
export const muted = (...text) => h("span", "muted", text);

/** @param {...Child} text */
export const code = (...text) => h("code", "", text);

/**
 * A message in which commands stand between backticks.
 * @param {string} message
 */
export const prose = (message) =>
  message.split(/`([^`]+)`/).map((part, at) => (at % 2 === 0 ? part : code(part)));

/** @param {string} href @param {...Child} text */
export const link = (href, ...text) => h("a", { href }, text);

/** @param {Tone} tone @param {Child} title @param {...Child} text */
export function notice(tone, title, ...text) {
  const body = h("div", "", h("strong", "", title), text.length > 0 && h("div", "", text));
  return h("div", `notice ${tone}`, icon(tone === "good" ? "check" : "warning"), body);
}

/**
 * What a page shows in place of content.
 * @param {Icon} name @param {string} title @param {...Child} text
 */
export function state(name, title, ...text) {
  return h(
    "div",
    "state",
    icon(name),
    h("strong", "", title),
    text.map((it) => it && h("p", "", it)),
  );
}

export function loading() {
  const bars = [1, 2, 3].map(() => h("span"));
  return h("div", { "class": "loading", "role": "status", "aria-label": "Loading" }, bars);
}

/**
 * A large figure.
 * @param {string} name @param {Child} value @param {...Child} detail
 */
export function figure(name, value, ...detail) {
  return h("div", "figure", h("dt", "", name), h("dd", "value", value), h("dd", "muted", detail));
}

/**
 * Names with values, in a row. Entries that are false are left out.
 * @param {([string, Child] | false)[]} entries
 */
export function facts(entries) {
  const pair = (/** @type {[string, Child]} */ [name, value]) =>
    h("div", "", h("dt", "", name), h("dd", "", value));
  return h(
    "dl",
    "facts",
    entries.map((entry) => entry && pair(entry)),
  );
}

/** @param {string} name @param {number} value @param {number} max @param {Tone} [tone] */
export function bar(name, value, max, tone = "good") {
  return h("progress", { "class": tone, "aria-label": name, value, "max": Math.max(max, 1) });
}

/**
 * Links to the views of one thing.
 * @param {[text: string, href: string, isCurrent: boolean][]} views
 */
export function tabs(views) {
  const links = views.map(([text, href, isCurrent]) =>
    h("a", { href, "aria-current": isCurrent && "page" }, text),
  );
  return h("nav", { "class": "tabs", "aria-label": "Views" }, links);
}

/**
 * Preformatted text that scrolls by keyboard too.
 * @param {string} name @param {...Child} text
 */
export function block(name, ...text) {
  return h("pre", { "class": "block", "tabindex": 0, "role": "group", "aria-label": name }, text);
}

/**
 * A column: its title and its classes. `number` aligns right, `wide` hides it on a phone, and
 * `controls` marks a column of buttons.
 * @typedef {string | [string | Node, string]} Column
 */

/** @param {Column} column @returns {[string | Node, string]} */
const described = (column) => (typeof column === "string" ? [column, ""] : column);

/** @param {Column[]} columns @param {string} key @param {Child[]} cells */
export function row(columns, key, cells) {
  return h(
    "tr",
    { "data-key": key },
    cells.map((it, at) => h("td", described(columns[at])[1], it)),
  );
}

/**
 * @param {string} name @param {Column[]} columns
 * @param {HTMLElement[] | HTMLElement} rows Rows or a body.
 */
export function table(name, columns, rows) {
  const titles = columns.map(described).map(([title, kind]) => {
    const text = kind.includes("controls") ? h("span", "unseen", title) : title;
    return h("th", { class: kind || undefined, scope: "col" }, text);
  });
  const body = Array.isArray(rows) ? h("tbody", "", rows) : rows;
  const whole = h("table", { "aria-label": name }, h("thead", "", h("tr", "", titles)), body);
  return h("div", { "class": "scroll", "tabindex": 0, "role": "group", "aria-label": name }, whole);
}

export function rootOnly() {
  return card(
    "",
    "",
    state("lock", "This page needs the root role", "Sign in as a user who has it."),
  );
}
