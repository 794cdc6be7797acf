// The module `probe` in TypeScript. tests/modules/probe/src/lib.rs describes its scripts and hooks.

import {
  type Call,
  defineModule,
  type Event,
  type Operation,
  type Page,
  store,
  text,
} from "instar-sdk";

import { type Configured, exact, keyValue, Script } from "./script.ts";
import { parseFields, parseSteps, type Step } from "./step.ts";

const NONE: Step[] = [];
const PREFIX = "steps:";

/** The scripts in a value. */
function scriptsOf(value: Uint8Array) {
  const none = { admit: NONE, react: NONE, deleted: NONE };
  if (text(value.subarray(0, PREFIX.length)) !== PREFIX) return none;
  const json = text(value.subarray(PREFIX.length));
  if (!json.startsWith("[")) return parseFields(json, none);
  const both = parseSteps(json);
  return { ...none, admit: both, react: both };
}

function run(argument: Uint8Array, call: Call<Configured> & { cursor?: Uint8Array }): Page {
  const cursor = text(call.cursor ?? "");
  const script = new Script(call, () => cursor);
  script.cursor = cursor;
  script.run(parseSteps(argument));
  return { body: JSON.stringify(script.results), next: script.next };
}

/** A table that has `procedure` under every name that starts with "run". */
function underRunNames<T>(procedure: T): Record<string, T> {
  const property = { value: procedure, configurable: true };
  const handler: ProxyHandler<Record<string, T>> = {
    get: () => procedure,
    getOwnPropertyDescriptor: (_, name) => (String(name).startsWith("run") ? property : undefined),
  };
  return new Proxy({}, handler);
}

function operation(it: Operation): unknown {
  const key = text(it.key);
  if (it.kind === "put") return { lease: exact(it.lease), put: key, value: text(it.value) };
  return { delete: key, range_end: it.rangeEnd ? text(it.rangeEnd) : null };
}

function event({ key, current, previous }: Event): unknown {
  return { current: keyValue(current), key: text(key), previous: keyValue(previous) };
}

export default defineModule({
  name: "probe",
  version: "0.1.0",

  init(bytes) {
    const settings = parseFields(bytes, {
      init: NONE,
      admit: NONE,
      react: NONE,
      warnings: [] as string[],
      record: null as string | null,
    });
    const config = { settings, text: text(bytes), initResults: [], heapCounter: 0 };
    const script = new Script({ config, moment: { index: 0, timeMs: 0, revision: 0 } }, () => null);
    script.run(settings.init);
    return { ...config, initResults: script.results };
  },

  procedures: underRunNames((argument: Uint8Array, call: Call<Configured>) => {
    return run(argument, call).body;
  }),

  queries: underRunNames(run),

  admit(operations, call) {
    const { settings } = call.config;
    const script = new Script(call, () => operations.map(operation));
    script.run(settings.admit);
    for (const it of operations) {
      if (it.kind === "put") script.run(scriptsOf(it.value).admit);
    }
    return [...settings.warnings, ...script.warnings];
  },

  react(events, call) {
    const { settings } = call.config;
    const script = new Script(call, () => events.map(event));
    script.run(settings.react);
    for (const { current, previous } of events) {
      if (current) script.run(scriptsOf(current.value).react);
      else if (previous) script.run(scriptsOf(previous.value).deleted);
    }
    if (settings.record !== null) {
      const record = { events: events.map(event), results: script.results };
      store.put(script.expand(settings.record), JSON.stringify(record));
    }
  },

  onTimer(name, payload, call) {
    if (payload.length > 0) new Script(call, () => text(name)).run(parseSteps(payload));
  },
});
