// Shows a value as JSON, YAML, text or hex, and the difference between two values.

import { call } from "../api/client.js";
import { dump, encode, readable, text } from "../lib/bytes.js";
import { count, size } from "../lib/format.js";
import { fill, h } from "./dom.js";
import { button } from "./feedback.js";
import { badge, block, muted, state } from "./parts.js";

/** A browser needs seconds to lay out megabytes, so the rest is shown on request. */
const SHOWN_CHARACTERS = 100_000;
const SHOWN_DIFF_LINES = 1000;
const SHOWN_LINE_CHARACTERS = 2000;
/** The names and scalars of indented JSON and of YAML. Only for colour: the text stays as it is. */
const TOKEN =
  /((?<=^ *(?:- )?)(?:"(?:[^"\\\n]|\\.)*"|[\w./-]+)(?=:(?: |$)))|("(?:[^"\\\n]|\\.)*")|((?<= )(?:-?\d[\d.e+-]*|true|false|null)(?=,?$))/gm;

/** @param {string} source */
function highlighted(source) {
  const [parts, kinds] = [source.split(TOKEN), ["", "name", "string", "scalar"]];
  return parts.map((part, at) => part && (at % 4 === 0 ? part : h("span", kinds[at % 4], part)));
}

/** @param {string} name @param {string} source */
function rendered(name, source) {
  const start = source.slice(0, SHOWN_CHARACTERS);
  const shown = block(
    `Value as ${name}`,
    name === "JSON" || name === "YAML" ? highlighted(start) : start,
  );
  shown.classList.toggle("wrap", name !== "Hex");
  const showAll = () => {
    fill(shown, source);
    rest.remove();
  };
  const rest = h(
    "footer",
    "",
    muted(`The first ${count(start.length)} of ${count(source.length)} characters.`),
    button("Show all", showAll, "small"),
  );
  return [shown, start !== source && rest];
}

/** @param {Bytes} value */
export async function valueView(value) {
  if (value === "") return state("file", "The value is empty");
  const [{ kind, json, yaml }, plain] = [
    await call("format", { value: encode(value) }),
    text(value),
  ];
  /** @type {Record<string, string | null | undefined>} */
  const sources = { JSON: json, YAML: kind === "yaml" ? plain : yaml, Text: plain };
  const first = { json: "JSON", yaml: "YAML", kubernetes: "YAML", text: "Text" }[kind] ?? "Hex";
  const names = [...Object.keys(sources).filter((name) => sources[name]), "Hex"];
  const content = h("div");
  const show = (/** @type {string} */ chosen) => {
    names.forEach((name, at) => (switches[at].ariaPressed = String(name === chosen)));
    fill(content, rendered(chosen, sources[chosen] ?? dump(value)));
  };
  const switches = names.map((name) => button(name, () => show(name)));
  show(names.includes(first) ? first : "Hex");
  const group = h("div", { "class": "switch", "role": "group", "aria-label": "Format" }, switches);
  const note = kind === "kubernetes" && badge("info", "Kubernetes object");
  return h("div", "viewer", h("div", "toolbar", group, note, muted(size(value.length))), content);
}

/**
 * The forms in which two values can be compared, the most readable first.
 * @param {Bytes[]} values
 */
async function* comparable(values) {
  const texts = values.map(readable);
  // Text with lines is compared as it is, so that a change of white space shows.
  if (!texts.some((it) => it?.trim().includes("\n"))) {
    const formatted = values.map(async (value) => {
      if (value === "") return "";
      const { kind, json, yaml } = await call("format", { value: encode(value) });
      return { json, kubernetes: yaml }[kind];
    });
    const forms = await Promise.all(formatted);
    const isPartial = texts.includes(undefined);
    yield { forms, note: isPartial ? "managedFields is not compared." : "" };
  }
  yield { forms: texts, note: "" };
  yield { forms: values.map(dump), note: "" };
}

/** @param {Api.DiffLine} line */
function diffLine({ op, parts, ...numbers }) {
  const share = Math.ceil(SHOWN_LINE_CHARACTERS / 2);
  // The middle of a long part is cut, so that what changed stays in view.
  const cut = (/** @type {string} */ whole) =>
    whole.length > SHOWN_LINE_CHARACTERS
      ? `${whole.slice(0, share)} … ${whole.slice(-share)}`
      : whole;
  const content = parts.map((part) =>
    part.changed ? h("mark", "", cut(part.text)) : cut(part.text),
  );
  const sign = { equal: " ", delete: "−", insert: "+" }[op];
  return h(
    "div",
    op,
    h("span", "at", numbers.old),
    h("span", "at", numbers.new),
    h("span", "sign", sign),
    h("span", "", content),
  );
}

/** @param {string} name @param {Bytes} before @param {Bytes} after */
export async function diffView(name, before, after) {
  for await (const {
    forms: [old, now],
    note,
  } of before === after ? [] : comparable([before, after])) {
    if (typeof old !== "string" || typeof now !== "string" || old === now) continue;
    // A final line break on both sides keeps an appended line from marking the one before it.
    const [left, right] = [old, now].map((it) => it && `${it.replaceAll("\r", "␍")}\n`);
    const { hunks } = await call("diff", { old: left, new: right });
    const lines = hunks.flatMap((hunk, at) => (at === 0 ? hunk : [undefined, ...hunk]));
    const shown = lines
      .slice(0, SHOWN_DIFF_LINES)
      .map((it) => (it ? diffLine(it) : h("div", "gap", "⋯")));
    const more = lines.length - shown.length;
    const notes = [note, more > 0 && `${count(more)} more lines are not shown.`].filter(Boolean);
    const attributes = { "class": "diff", "tabindex": 0, "role": "group", "aria-label": name };
    return h(
      "div",
      attributes,
      shown,
      notes.map((it) => h("div", "gap", it)),
    );
  }
  return h("p", "muted", "The values are the same.");
}
