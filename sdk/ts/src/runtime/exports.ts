// The module's exports in the canonical ABI. `glue.wat` stores their arguments at `ARGUMENTS`, and
// returns what is stored at `RESULT`. Imports use the same two areas, so each export reads all of
// its arguments before it runs a hook, and writes its result afterwards.

// This import comes first, because the SDK uses the globals while it loads.
import { discardRandomBytes } from "./globals.ts";

import { bytes } from "../data.ts";
import { Rejection } from "../errors.ts";
import { Hooks } from "../hooks.ts";
import { setHost } from "../host.ts";
import { format, setSources, type Sources } from "../log.ts";
import type { Event, Module, Moment, Operation } from "../module.ts";
import {
  allocate,
  ARGUMENTS,
  i64,
  lend,
  RESULT,
  takeBytes,
  takeList,
  takeOptionalKeyValue,
  takeText,
  u32,
  u64,
  u8,
} from "./engine.ts";
import { imports } from "./imports.ts";

/** A longer message would fail the call. */
const MESSAGE_BYTES = 4096;

/** Loads the module, and returns the function that runs an export by its number in `glue.wat`. */
export function start(load: () => Module<unknown>, sources: string): (number: number) => void {
  setSources(() => JSON.parse(sources) as Sources);
  setHost(imports);
  let hooks: Hooks<unknown>;
  try {
    hooks = new Hooks(load());
  } catch (error) {
    fail(error);
  }
  const exported = [describe, init, call, query, admit, react, onTimer];
  return (number) => {
    const run = exported[number];
    try {
      run(hooks);
    } catch (error) {
      if (!(error instanceof Rejection) || run === react) fail(error);
      reject(error);
    }
  };
}

/** `glue.wat` logs an exception that reaches it, and traps. */
function fail(error: unknown): never {
  // eslint-disable-next-line @typescript-eslint/only-throw-error -- the text is the log line
  throw `uncaught ${format(error)}`.toWellFormed();
}

function reject({ code, message }: Rejection): void {
  lend(RESULT + 8, shortened(message));
  u32[(RESULT + 4) >> 2] = code;
  u8[RESULT] = 1;
}

/** Messages often quote a client's input, which must not be able to make the module fail. */
function shortened(message: string): Uint8Array {
  const encoded = bytes(message);
  if (encoded.length <= MESSAGE_BYTES) return encoded;
  let end = MESSAGE_BYTES;
  while ((encoded[end] & 0xc0) === 0x80) end -= 1;
  return encoded.subarray(0, end);
}

function moment(): Moment {
  return { index: u64(ARGUMENTS + 24), timeMs: u64(ARGUMENTS + 32), revision: u64(ARGUMENTS + 40) };
}

function describe({ module }: Hooks<unknown>): void {
  lend(RESULT, bytes(module.name));
  lend(RESULT + 8, bytes(module.version));
  u8[RESULT + 16] = (module.procedures ? 1 : 0) | (module.admit ? 2 : 0) | (module.react ? 4 : 0);
}

function init(hooks: Hooks<unknown>): void {
  try {
    hooks.init(takeBytes(ARGUMENTS));
    u8[RESULT] = 0;
  } catch (error) {
    lend(RESULT + 4, shortened(error instanceof Error ? error.message : format(error)));
    u8[RESULT] = 1;
  }
  discardRandomBytes();
}

function call(hooks: Hooks<unknown>): void {
  lend(RESULT + 4, hooks.call(takeText(ARGUMENTS), takeBytes(ARGUMENTS + 8), moment()));
  u8[RESULT] = 0;
}

function query(hooks: Hooks<unknown>): void {
  const name = takeText(ARGUMENTS);
  const page = hooks.query(name, takeBytes(ARGUMENTS + 8), takeBytes(ARGUMENTS + 16), moment());
  lend(RESULT + 4, page.body);
  lend(RESULT + 12, page.next);
  u8[RESULT] = 0;
}

function admit(hooks: Hooks<unknown>): void {
  const warnings = hooks.admit(takeList(ARGUMENTS, 32, takeOperation), moment());
  const list = allocate(8 * warnings.length);
  for (let index = 0; index < warnings.length; index++) {
    lend(list + 8 * index, shortened(warnings[index]));
  }
  u32[(RESULT + 4) >> 2] = list;
  u32[(RESULT + 8) >> 2] = warnings.length;
  u8[RESULT] = 0;
}

function takeOperation(at: number): Operation {
  const key = takeBytes(at + 8);
  if (u8[at] === 0) {
    return { kind: "put", key, value: takeBytes(at + 16), lease: i64[(at + 24) >> 3] };
  }
  return { kind: "delete", key, rangeEnd: u8[at + 16] ? takeBytes(at + 20) : undefined };
}

function react(hooks: Hooks<unknown>): void {
  hooks.react(takeList(ARGUMENTS, 120, takeEvent), moment());
}

function takeEvent(at: number): Event {
  return {
    key: takeBytes(at),
    current: takeOptionalKeyValue(at + 8),
    previous: takeOptionalKeyValue(at + 64),
  };
}

function onTimer(hooks: Hooks<unknown>): void {
  hooks.onTimer(takeBytes(ARGUMENTS), takeBytes(ARGUMENTS + 8), moment());
  u8[RESULT] = 0;
}
