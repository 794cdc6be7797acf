// A starter module with a procedure that adds to a counter, and a query that reads it.

import { defineModule, kv, parseJson, Rejection, text } from "instar-sdk";

/** The operator must grant the prefix `/{name}/` to this module. */
const KEY = "/{name}/count";

function count(): number {
  return Number(text(kv.get(KEY)?.value ?? "0"));
}

export default defineModule({
  name: "{name}",
  version: "0.1.0",

  procedures: {
    add(argument) {
      const by = parseJson(argument);
      if (typeof by !== "number") throw Rejection.invalidArgument("add takes a number");
      const sum = String(count() + by);
      kv.put(KEY, sum);
      return sum;
    },
  },

  queries: {
    get: () => String(count()),
  },
});
