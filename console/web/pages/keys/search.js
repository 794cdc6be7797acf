// Searches the keys and values under a prefix on the server, and shows matches as they arrive.

import { stream } from "../../api/client.js";
import { messageOf } from "../../api/error.js";
import { decode, encode, fromLabel, fromText, label, partLabel, text } from "../../lib/bytes.js";
import { count, counted, size } from "../../lib/format.js";
import { sentence } from "../../lib/messages.js";
import { bytesIn, go, href, keyHref } from "../../lib/route.js";
import { hasQuorum } from "../../state/cluster.js";
import { fill, h, patch } from "../../ui/dom.js";
import { button, isAbort } from "../../ui/feedback.js";
import { checkbox, form, input, select, submit } from "../../ui/form.js";
import { bar, card, code, link, muted, notice, state } from "../../ui/parts.js";
import { prefixHeading } from "./parts.js";

/** @import { Visit } from "../../lib/route.js" */

const PAGE_MATCHES = 100;
/** @type {Record<string, string | undefined>} */
const SCOPES = { keys: "SEARCH_SCOPE_KEYS", values: "SEARCH_SCOPE_VALUES" };

/** @param {Bytes} bytes @param {number} at @param {number} length */
function marked(bytes, at, length) {
  const shown = (/** @type {Bytes} */ part) => partLabel(part.replace(/\s*\n\s*/g, " "));
  return [
    shown(bytes.slice(0, at)),
    h("mark", "", partLabel(bytes.slice(at, at + length))),
    shown(bytes.slice(at + length)),
  ];
}

/** @param {Api.Match} match @param {Api.SearchRequest} request */
function matchItem(match, request) {
  const [key, wanted] = [decode(match.key), decode(request.text)];
  const folded = (/** @type {Bytes} */ it) => {
    const lower = fromText(text(it)?.toLowerCase() ?? "");
    // The position in the folded text must be that in the key.
    return request.ignore_case && lower.length === it.length ? lower : it;
  };
  const at = request.scope === SCOPES.values ? -1 : folded(key).indexOf(folded(wanted));
  const name = link(keyHref(key), code(at < 0 ? label(key) : marked(key, at, wanted.length)));
  const excerpt =
    match.excerpt && marked(decode(match.excerpt), match.excerpt_match ?? 0, wanted.length);
  return h(
    "li",
    "",
    h("div", "grow", name, excerpt && h("div", "hint", code(excerpt))),
    muted(size(match.value_bytes)),
  );
}

/** @param {Api.SearchRequest} request @param {AbortSignal} left */
function results(request, left) {
  const [list, status, ending] = [h("ul", "list"), h("div", "toolbar"), h("div")];
  const done = { searched: 0, keys: 0, isComplete: false };
  /** @param {AbortController} [running] */
  const show = (running) => {
    const text = `${counted(list.children.length, "match", "matches")} in ${count(done.searched)} of ${counted(done.keys, "key")}`;
    const action = running
      ? button("Stop", () => running.abort(), "small")
      : !done.isComplete && button("Continue", () => void run(), "small");
    patch(
      status,
      h("span", { class: "grow", role: "status" }, text),
      bar("Keys searched", done.searched, done.keys),
      action,
    );
  };
  const run = async () => {
    const [running, before] = [new AbortController(), done.searched];
    fill(ending);
    show(running);
    try {
      const signal = AbortSignal.any([left, running.signal]);
      for await (const page of stream(
        "Browse/Search",
        { ...request, serializable: !hasQuorum() },
        signal,
      )) {
        list.append(...(page.matches ?? []).map((match) => matchItem(match, request)));
        done.keys = before + Number(page.keys ?? 0);
        done.searched = page.next ? before + Number(page.searched_keys ?? 0) : done.keys;
        done.isComplete = !page.next;
        request.start = page.next ?? "";
        show(running);
      }
      if (list.children.length === 0)
        fill(ending, state("search", "No matches", "The text is matched literally."));
    } catch (error) {
      if (!isAbort(error))
        fill(ending, notice("bad", "The search failed", sentence(messageOf(error))));
    }
    show();
  };
  void run();
  return card("", "", status, list, ending);
}

/** @param {Visit} visit */
export function searchPage(visit) {
  const [prefix, wanted, within] = [
    bytesIn(visit, "prefix"),
    visit.query.get("text") ?? "",
    visit.query.get("in") ?? "",
  ];
  const typed = input({
    "type": "search",
    "value": wanted,
    "required": true,
    "autofocus": true,
    "aria-label": "Text to find",
    "placeholder": "Text to find",
  });
  const scope = select(
    [
      ["", "Keys and values"],
      ["keys", "Keys"],
      ["values", "Values"],
    ],
    within,
    { "aria-label": "Search in" },
  );
  const exact = checkbox("Match case", visit.query.has("case"));
  const fields = form([typed, scope, exact.element], submit("Search"), () => {
    go(
      href("keys/search", {
        prefix: label(prefix),
        text: typed.value,
        in: scope.value,
        case: exact.box.checked ? "1" : "",
      }),
    );
  });
  fields.className = "inline";
  const request = {
    prefix: encode(prefix),
    text: encode(fromLabel(wanted)),
    scope: SCOPES[within] ?? "SEARCH_SCOPE_KEYS_AND_VALUES",
    ignore_case: !exact.box.checked,
    start: "",
    limit: PAGE_MATCHES,
    serializable: false,
  };
  const hint = state("search", "Search on the server", [
    "Only matches are sent to the browser. Write a byte as ",
    code("\\x00"),
    ".",
  ]);
  return [
    ...prefixHeading(visit, prefix),
    fields,
    wanted === "" ? card("", "", hint) : results(request, visit.signal),
  ];
}
