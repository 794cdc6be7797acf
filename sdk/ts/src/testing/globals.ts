// Gives `Date`, `Math.random` and `console` the behaviour that they have on a cluster.

import { type Imports, setHost } from "../host.ts";
import { log } from "../log.ts";

/** Runs `hook` against `imports`, and then restores Node's globals. */
export function inCall<T>(imports: Imports, nowMs: number, hook: () => T): T {
  const original = { Date, console };
  const originalRandom = Math.random;
  globalThis.Date = new Proxy(Date, {
    construct: (target, values, derived) =>
      Reflect.construct(target, values.length > 0 ? values : [nowMs], derived) as object,
    get: (target, name) => (name === "now" ? () => nowMs : (Reflect.get(target, name) as unknown)),
  });
  globalThis.console = { ...console, ...log, log: log.info };
  Math.random = () => Buffer.from(imports.random(6)).readUIntLE(0, 6) / 2 ** 48;
  setHost(imports);
  try {
    return hook();
  } finally {
    setHost(undefined);
    Object.assign(globalThis, original);
    Math.random = originalRandom;
  }
}
