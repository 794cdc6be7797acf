// Calls a module's hooks and checks their results, for both the Wasm runtime and the test host.

import { bytes } from "./data.ts";
import { Code, Rejection } from "./errors.ts";
import type { Event, Module, Moment, Operation } from "./module.ts";

const EMPTY = new Uint8Array();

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
    const run = find(this.module.procedures, procedure);
    const result = synchronous(run(argument, { config: this.#config, moment }));
    return result === undefined ? EMPTY : bytes(result);
  }

  query(procedure: string, argument: Uint8Array, cursor: Uint8Array, moment: Moment) {
    const run = find(this.module.queries, procedure);
    const page = synchronous(run(argument, { config: this.#config, moment, cursor }));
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
    if (!this.module.onTimer) throw new Rejection(Code.Unimplemented, "there is no onTimer hook");
    synchronous(this.module.onTimer(name, payload, { config: this.#config, moment }));
  }
}

function find<T>(procedures: Record<string, T> | undefined, name: string): T {
  // The name comes from a client, and must not select an inherited method such as `toString`.
  if (procedures && Object.hasOwn(procedures, name)) return procedures[name];
  throw new Rejection(Code.Unimplemented, `there is no procedure ${JSON.stringify(name)}`);
}

/** There is no event loop, so the rest of an async hook would silently never run. */
function synchronous<T>(result: T): T {
  if (result instanceof Promise) throw new TypeError("a hook must not be async");
  return result;
}
