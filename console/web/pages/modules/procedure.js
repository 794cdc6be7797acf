// Lists a module's procedures, calls, queries or watches one, and shows the result.

import { LONG, call } from "../../api/client.js";
import { messageOf } from "../../api/error.js";
import { watch } from "../../api/watch.js";
import { decode, encode, fromText, text } from "../../lib/bytes.js";
import { count } from "../../lib/format.js";
import { mayWrite, session } from "../../state/session.js";
import { fill, h } from "../../ui/dom.js";
import { button } from "../../ui/feedback.js";
import { field, form, input, select, submit, textarea } from "../../ui/form.js";
import { card, muted, notice, row, table } from "../../ui/parts.js";
import { valueView } from "../../ui/value.js";
import { EXAMPLES } from "./parts.js";

/** @type {[string, string][]} */
const KINDS = [
  ["query", "Query: only reads"],
  ["watch", "Live query: shows each new result"],
  ["call", "Call: may write"],
];

const DESCRIBE = "instar.describe";
/** @type {import("../../ui/parts.js").Column[]} */
const COLUMNS = ["Name", "Kind", "Purpose"];

/**
 * Returns nothing if the module has no list, or the user may not read it.
 * @param {string} name @param {AbortSignal} signal
 */
export async function procedures(name, signal) {
  const request = { name, procedure: DESCRIBE, argument: "" };
  try {
    const { result } = await call("Module/Query", request, { signal });
    /** @type {unknown} */
    const parsed = JSON.parse(text(decode(result)) ?? "");
    return /** @type {Record<string, { procedures: Api.Described[] }>} */ (parsed)[DESCRIBE]
      .procedures;
  } catch {
    return undefined;
  }
}

/** @param {Api.Described[]} described @param {(chosen: Api.Described) => void} choose */
function procedureList(described, choose) {
  const rows = described.map((it) => {
    const cells = [button(`${it.name}`, () => choose(it), "small"), `${it.kind}`];
    return row(COLUMNS, `${it.kind} ${it.name}`, [...cells, `${it.summary ?? ""}`]);
  });
  return card("Calls and queries", "", table("Calls and queries", COLUMNS, rows));
}

/**
 * Shows the results of a live query until the signal is aborted or the watch ends.
 * @param {HTMLElement} output @param {string} key @param {AbortSignal} signal
 */
async function showLive(output, key, signal) {
  const status = muted();
  try {
    for await (const response of watch({ key: encode(fromText(key)) }, signal, false)) {
      const result = response?.events?.at(-1)?.kv;
      if (!response) fill(status, "Connecting");
      if (!result) continue;
      const value = await valueView(decode(result.value));
      fill(status, `Live, at revision ${count(result.mod_revision)}`);
      if (!signal.aborted) fill(output, card("Result", status, value));
    }
  } catch (error) {
    if (!signal.aborted) fill(output, notice("bad", "The live query has ended", messageOf(error)));
  }
}

/**
 * The prefix under which a module is mounted. Only root may look it up, so others type it.
 * @param {string} name @param {string} typed @param {AbortSignal} signal
 */
async function mountOf(name, typed, signal) {
  if (!session.isRoot) {
    if (!typed.endsWith("/")) throw new Error("Enter the module's mount, such as /rpc/queue/.");
    return typed;
  }
  const { modules = [] } = await call("Module/List", {}, { signal });
  const mount = modules.find((it) => it.name === name)?.settings?.mount;
  if (!mount) throw new Error("A live query needs a mount. Give the module one in its settings.");
  return mount;
}

/** @param {string} name @param {AbortSignal} signal */
export function procedureView(name, signal) {
  const procedure = input({
    required: true,
    class: "mono",
    placeholder: EXAMPLES[name]?.procedure,
  });
  const argument = textarea("", { class: "mono", placeholder: EXAMPLES[name]?.argument });
  const [kind, output] = [select(KINDS.slice(0, mayWrite() ? 3 : 2)), h("div", "stack")];
  /** @param {"Module/Call" | "Module/Query"} method @param {Api.Procedure} request */
  const run = async (method, request) => {
    const {
      result,
      revision,
      next_page_token: page_token,
    } = await call(method, request, { ...LONG, signal });
    const next =
      page_token && button("Next page", () => run(method, { ...request, page_token }), "small");
    fill(
      output,
      card(
        `Result of ${request.procedure}`,
        [muted(`Revision ${count(revision)}`), next],
        await valueView(decode(result)),
      ),
    );
  };
  const mount = input({ class: "mono", placeholder: `/rpc/${name}/` });
  let watching = new AbortController();
  watching.abort();
  const fields = [
    h("div", "row", field("Procedure", procedure), field("Kind", kind)),
    field("Argument", argument),
    !session.isRoot && field("Mount, for a live query", mount),
  ];
  const request = form(fields, submit("Run"), async () => {
    // After a failed call, the earlier result stays. It may have the only copy of a token.
    if (!watching.signal.aborted) fill(output);
    watching.abort();
    if (kind.value === "watch") {
      const current = (watching = new AbortController());
      const key = `${await mountOf(name, mount.value, signal)}${procedure.value}?arg=${argument.value}`;
      return void showLive(output, key, AbortSignal.any([signal, current.signal]));
    }
    const method = kind.value === "call" ? "Module/Call" : "Module/Query";
    return run(method, {
      name,
      procedure: procedure.value,
      argument: encode(fromText(argument.value)),
    });
  });
  const listed = h("div", "stack");
  /** @param {Api.Described | undefined} chosen */
  const adaptKind = (chosen) => {
    if (chosen && mayWrite() && [chosen.kind, kind.value].includes("call"))
      kind.value = chosen.kind;
  };
  const choose = (/** @type {Api.Described} */ chosen) => {
    procedure.value = chosen.name;
    adaptKind(chosen);
    argument.focus();
  };
  // The form works without the list.
  void procedures(name, signal).then((described) => {
    if (!described) return fill(listed, muted("The module's procedures cannot be listed."));
    procedure.oninput = () =>
      adaptKind(described.find((it) => it.name === procedure.value.split("/")[0]));
    fill(listed, procedureList(described, choose));
  });
  return [card("", "", request), output, listed];
}
