// A starter module that rejects values that are not numbers.

import { defineModule, Rejection, text } from "instar-sdk";

const NUMBER = /^-?\d+(\.\d+)?$/;

export default defineModule({
  name: "{name}",
  version: "0.1.0",

  admit(operations) {
    for (const operation of operations) {
      if (operation.kind === "put" && !NUMBER.test(text(operation.value))) {
        throw Rejection.failedPrecondition(`${text(operation.key)} takes numbers only`);
      }
    }
  },
});
