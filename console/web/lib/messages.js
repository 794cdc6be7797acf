// Words a message from the server for a browser. The server writes for the command line and for
// etcd's clients.

import { latency } from "./format.js";

/** @type {[RegExp, string][]} Whole messages that say too little. */
const REPLACED = [
  [
    /^invalid auth management$/,
    "This is not allowed. While authentication is on, the user root and its root role must stay. A range must end after its start.",
  ],
  [
    /^proto:\s\(line \d+:\d+\): .*(number too large|invalid value for u?int).*/,
    "A number is too large, or is not a whole number.",
  ],
];

/** @type {[RegExp, string][]} The flags for a module's settings, and the fields of their form. */
const SETTINGS = [
  [/pass --config with a file such as/, "enter a Configuration such as"],
  [/(with|in) --(config|grant)\b/, "under --$2"],
  [/--config\b/g, "Configuration"],
  [/--grant\b/g, "Grants"],
  [/--mount\b/g, "Mount"],
  [/--memory\b/g, "Memory"],
  [/--query-fuel\b/g, "Fuel per query page"],
  [/--fuel\b/g, "Fuel per entry"],
  [/: anyOf failed/, ": JSON Schema does not allow this value. Check its spelling"],
];

/**
 * Starts a message with a capital letter, and rounds the times in it.
 * @param {string} message
 */
export function sentence(message) {
  const bare = message.replace(/^(etcdserver|instar): (mvcc: )?/, "");
  const better = REPLACED.find(([pattern]) => pattern.test(bare))?.[1];
  return (better ?? bare)
    .replace("finalise with --force", "run `instarctl machine finalise --force`")
    .replace(/\b(\d+\.\d{4,})(m?)s\b/g, (_, amount, milli) =>
      latency(Number(amount) / (milli ? 1000 : 1)),
    )
    .replace(/^[a-z](?=[a-z]* )/, (first) => first.toUpperCase());
}

/**
 * Replaces the flags in a message about a module's settings by the names of their fields.
 * @param {string} message
 */
export const withFieldNames = (message) =>
  SETTINGS.reduce((text, [flag, field]) => text.replace(flag, field), message);
