// Calls a module's hooks and checks their results, for both the Wasm runtime and the test host.

import { bytes, text } from "./data.ts";
import { Code, Rejection } from "./errors.ts";
import type { Event, Module, Moment, Operation } from "./module.ts";
import { timer } from "./timer.ts";

const EMPTY = new Uint8Array();
/** The query and the timer whose names the host reserves. */
const DESCRIBE_QUERY = "instar.describe";
export const ACTIVATE_TIMER = "instar.activate";

export class Hooks<Config> {
  readonly module: Module<Config>;
  // It stays undefined only for a module without `init`.
  #config = undefined as Config;

  constructor(module: Module<Config>) {
    const given = module as Partial<Module<Config>> | undefined;
    if (typeof given?.name !== "string" || typeof given.version !== "string") {
      throw new TypeError("a module must `export default defineModule({ name, version, ... })`");
    }
    this.module = module;
  }

  init(config: Uint8Array): void {
    if (this.module.init) this.#config = synchronous(this.module.init(config));
    else if (config.length > 0) throw new Error("this module takes no configuration");
  }

  call(procedure: string, argument: Uint8Array, moment: Moment): Uint8Array {
    const [run, path] = find(this.module.procedures, procedure);
    const result = synchronous(run(argument, { config: this.#config, moment, path }));
    return result === undefined ? EMPTY : bytes(result);
  }

  query(procedure: string, argument: Uint8Array, cursor: Uint8Array, moment: Moment) {
    if (procedure === DESCRIBE_QUERY) return { body: bytes(this.#describe()), next: EMPTY };
    const [run, path] = find(this.module.queries, procedure);
    const page = synchronous(run(argument, { config: this.#config, moment, cursor, path }));
    if (typeof page === "string" || page instanceof Uint8Array) {
      return { body: bytes(page), next: EMPTY };
    }
    return { body: bytes(page.body), next: bytes(page.next ?? EMPTY) };
  }

  admit(operations: Operation[], moment: Moment): string[] {
    return synchronous(this.module.admit?.(operations, { config: this.#config, moment })) ?? [];
  }

  react(events: Event[], moment: Moment): void {
    synchronous(this.module.react?.(events, { config: this.#config, moment }));
  }

  onTimer(name: Uint8Array, payload: Uint8Array, moment: Moment): void {
    if (this.module.onActivate && text(name) === ACTIVATE_TIMER) {
      const next = synchronous(this.module.onActivate(payload, { config: this.#config, moment }));
      if (next !== undefined) timer.set(ACTIVATE_TIMER, { afterMs: 0, payload: next });
      return;
    }
    if (!this.module.onTimer) throw new Rejection(Code.Unimplemented, "there is no onTimer hook");
    synchronous(this.module.onTimer(name, payload, { config: this.#config, moment }));
  }

  /** Lists the procedures for `instarctl module describe`, and tells the host of the hook. */
  #describe(): string {
    const listed = (kind: string, all: object = {}) =>
      Object.keys(all)
        .sort()
        .map((name) => ({ name, kind }));
    const procedures = [
      ...listed("call", this.module.procedures),
      ...listed("query", this.module.queries),
    ];
    const description = { procedures, on_activate: this.module.onActivate !== undefined };
    return JSON.stringify({ [DESCRIBE_QUERY]: description });
  }
}

/** Returns a procedure and its path. */
function find<T>(procedures: Record<string, T> | undefined, name: string): [T, string | undefined] {
  const slash = name.indexOf("/");
  const path = slash < 0 ? undefined : name.slice(slash + 1);
  const keys = path === undefined ? [name] : [name, `${name.slice(0, slash)}/*`];
  // The name comes from a client, and must not select an inherited method such as `toString`.
  const key = keys.find((it) => procedures && Object.hasOwn(procedures, it));
  if (procedures && key !== undefined) return [procedures[key], path];
  throw new Rejection(Code.Unimplemented, `there is no procedure ${JSON.stringify(name)}`);
}

/** There is no event loop, so the rest of an async hook would silently never run. */
function synchronous<T>(result: T): T {
  if (result instanceof Promise) throw new TypeError("a hook must not be async");
  return result;
}
