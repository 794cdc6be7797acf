// Lists a module's procedures, calls or queries one, and shows the result.

import { call } from "../../api/client.js";
import { decode, encode, fromText, text } from "../../lib/bytes.js";
import { count } from "../../lib/format.js";
import { mayWrite } from "../../state/session.js";
import { fill, h } from "../../ui/dom.js";
import { button } from "../../ui/feedback.js";
import { field, form, input, select, submit, textarea } from "../../ui/form.js";
import { card, muted, row, table } from "../../ui/parts.js";
import { valueView } from "../../ui/value.js";
import { EXAMPLES } from "./parts.js";

/** @type {[string, string][]} */
const KINDS = [
  ["query", "Query: only reads"],
  ["call", "Call: may write"],
];

const DESCRIBE = "instar.describe";
/** @type {import("../../ui/parts.js").Column[]} */
const COLUMNS = ["Name", "Kind", "Purpose"];

/**
 * @param {string} name @param {AbortSignal} signal
 * @param {(chosen: Api.Described) => void} choose
 */
async function procedureList(name, signal, choose) {
  const request = { name, procedure: DESCRIBE, argument: "" };
  const { result } = await call("Module/Query", request, { signal });
  /** @type {unknown} */
  const parsed = JSON.parse(text(decode(result)) ?? "");
  const response = /** @type {Record<string, { procedures: Api.Described[] }>} */ (parsed);
  const rows = response[DESCRIBE].procedures.map((it) => {
    const cells = [button(`${it.name}`, () => choose(it), "small"), `${it.kind}`];
    return row(COLUMNS, `${it.kind} ${it.name}`, [...cells, `${it.summary ?? ""}`]);
  });
  return card("Calls and queries", "", table("Calls and queries", COLUMNS, rows));
}

/** @param {string} name @param {AbortSignal} signal */
export function procedureView(name, signal) {
  const procedure = input({
    required: true,
    class: "mono",
    placeholder: EXAMPLES[name]?.procedure,
  });
  const argument = textarea("", { class: "mono", placeholder: EXAMPLES[name]?.argument });
  const [kind, output] = [select(KINDS.slice(0, mayWrite() ? 2 : 1)), h("div", "stack")];
  /** @param {"Module/Call" | "Module/Query"} method @param {Api.Procedure} request */
  const run = async (method, request) => {
    const {
      result,
      revision,
      next_page_token: page_token,
    } = await call(method, request, { signal });
    const next =
      page_token && button("Next page", () => run(method, { ...request, page_token }), "small");
    fill(
      output,
      card("Result", [muted(`Revision ${count(revision)}`), next], await valueView(decode(result))),
    );
  };
  const fields = [
    h("div", "row", field("Procedure", procedure), field("Kind", kind)),
    field("Argument", argument),
  ];
  const request = form(fields, submit("Run"), () => {
    fill(output);
    const method = kind.value === "call" ? "Module/Call" : "Module/Query";
    return run(method, {
      name,
      procedure: procedure.value,
      argument: encode(fromText(argument.value)),
    });
  });
  const listed = h("div", "stack");
  const choose = (/** @type {Api.Described} */ chosen) => {
    procedure.value = chosen.name;
    if (mayWrite()) kind.value = chosen.kind;
    argument.focus();
  };
  // The form works without the list, which a module need not have and a role may not read.
  void procedureList(name, signal, choose).then(
    (list) => fill(listed, list),
    () => fill(listed, muted("The module's procedures cannot be listed.")),
  );
  return [card("", "", request), output, listed];
}
