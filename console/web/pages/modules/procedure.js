// Calls or queries a module's procedure, and shows the result.

import { call } from "../../api/client.js";
import { decode, encode, fromText } from "../../lib/bytes.js";
import { count } from "../../lib/format.js";
import { mayWrite } from "../../state/session.js";
import { fill, h } from "../../ui/dom.js";
import { button } from "../../ui/feedback.js";
import { field, form, input, select, submit, textarea } from "../../ui/form.js";
import { card, muted } from "../../ui/parts.js";
import { valueView } from "../../ui/value.js";
import { EXAMPLES } from "./parts.js";

/** @type {[string, string][]} */
const KINDS = [
  ["query", "Query: only reads"],
  ["call", "Call: may write"],
];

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
  return [card("", "", request), output];
}
