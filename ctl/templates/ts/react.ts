// A starter module that saves the previous value of each changed key.

import { concat, defineModule, kv, text } from "instar-sdk";

/** The operator must grant both prefixes to this module. */
const PREFIX = "/{name}/";
const PREVIOUS_PREFIX = "/{name}-before/";

export default defineModule({
  name: "{name}",
  version: "0.1.0",

  react(events) {
    for (const { key, previous } of events) {
      if (previous && text(key).startsWith(PREFIX)) {
        kv.put(concat(PREVIOUS_PREFIX, key.subarray(PREFIX.length)), previous.value);
      }
    }
  },
});
