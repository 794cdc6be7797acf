// A module whose procedures use what the SDK's runtime adds to the JavaScript engine, or changes
// in it. `tests/tests/e2e/modules_ts.rs` builds it as the only source of a new project.

import { context, defineModule, parseJson, Rejection, store, text } from "instar-sdk";

/** Drawing a number here must not fix the numbers that calls get. */
const first = Math.random();

function recurse(depth: number): number {
  return recurse(depth + 1) + 1;
}

function thrown(run: () => unknown): string {
  try {
    return `returned ${String(run())}`;
  } catch (error) {
    return error instanceof Error ? error.name : String(error);
  }
}

export default defineModule({
  name: "runtime",
  version: "0.1.0",

  procedures: {
    clock: () => String(Date.now() === context.wallTimeMs() && +new Date() === Date.now()),
    random: () => JSON.stringify([first, Math.random(), Math.random()]),
    text(argument) {
      const strict = new TextDecoder("utf-8", { fatal: true });
      return JSON.stringify([
        strict.decode(argument),
        [...new TextEncoder().encode("\ud800")],
        text(Uint8Array.of(0x61, 0xff)),
        thrown(() => strict.decode(Uint8Array.of(0xed, 0xa0, 0x80))),
      ]);
    },
    recurse() {
      const deep = "[".repeat(100_000);
      const cycle = { toString: (): string => String(cycle) };
      const runs = [() => recurse(0), () => parseJson(deep), () => String(cycle)];
      return runs.map(thrown).join(" ");
    },
    reject() {
      throw Rejection.invalidArgument("€".repeat(2000));
    },
    fail() {
      console.warn("about to fail", { times: 1 });
      throw new TypeError("on demand");
    },
    fill() {
      store.put("large", "v".repeat(1 << 20));
    },
  },

  queries: {
    /** Reads twice as much as the memory holds, and keeps each value in a cycle of references. */
    collect() {
      let total = 0;
      for (let round = 0; round < 128; round++) {
        const cycle: unknown[] = [store.get("large")];
        cycle.push(cycle);
        total += (cycle[0] as Uint8Array).length;
      }
      return String(total >> 20);
    },
  },
});
