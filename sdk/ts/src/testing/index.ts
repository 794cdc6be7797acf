// An in-memory host for a module's tests, which run in Node.

import type { Actor } from "../context.ts";
import { bytes, type Data, text } from "../data.ts";
import { Rejection } from "../errors.ts";
import { ACTIVATE_TIMER, Hooks } from "../hooks.ts";
import type { KeyValue } from "../kv.ts";
import type { Event, Module, Moment, Operation } from "../module.ts";
import { copy, type Environment, type LogLine, TestCall } from "./call.ts";
import { inCall } from "./globals.ts";
import { eventPages, revocationPages } from "./pages.ts";
import { Grants, State, type Timer, type Write } from "./state.ts";
import { id, Table } from "./table.ts";

export type { LogLine };

export interface Settings {
  /** The key prefixes that the module may access. */
  grants?: Data[];
  config?: Data;
}

/** The most pages of one query, so that a cursor that never ends fails its test. */
const QUERY_PAGES = 10_000;
/** The most timers and leases that are due in one `advance`, for the same reason. */
const DUE_EVENTS = 100_000;

/** Whether a module's write leaves a key in another state than its request does. */
function differs(write: Write | undefined, current: KeyValue | undefined): boolean {
  if (!write) return false;
  if (!write.value || !current) return Boolean(write.value ?? current);
  return id(write.value) !== id(current.value) || write.lease !== current.lease;
}

/**
 * A cluster with one module. A request that is rejected throws the `Rejection`, and one on which
 * the module fails throws the module's exception. Neither changes anything.
 */
export class Host<Config> {
  /** The client that sends the following requests. */
  caller: Actor = { kind: "anonymous" };
  /** What `Date.now()` returns in a hook. It starts at 2030-01-01 UTC. */
  wallTimeMs = Date.UTC(2030, 0);
  /** What `context.fuelLeft()` returns. The test host does not meter fuel. */
  fuel = 2_000_000_000;
  readonly logs: LogLine[] = [];
  /** All warnings that `admit` has returned. */
  readonly warnings: string[] = [];

  #hooks: Hooks<Config> | Hooks<unknown>;
  readonly #grants: Grants;
  #config: Uint8Array = new Uint8Array();
  #state = new State();
  #index = 0;
  #timeMs = 0;

  constructor(module: Module<Config>, { grants = [], config = "" }: Settings = {}) {
    this.#hooks = new Hooks(module);
    this.#grants = new Grants(grants.map(bytes));
    this.configure(config);
  }

  get revision(): number {
    return this.#state.revision;
  }

  /** Changes the configuration, unless `init` throws. */
  configure(config: Data): void {
    this.#init(bytes(config), this.logs);
    this.#config = copy(bytes(config));
  }

  /**
   * Replaces the module with another version, and runs that version's `init` and `onActivate`. Keys,
   * rows, leases and timers stay. If `init` throws, the version does not change.
   */
  deploy<Next>(module: Module<Next>, config: Data = this.#config): void {
    const previous = this.#hooks;
    this.#hooks = new Hooks(module as Module<unknown>);
    try {
      this.configure(config);
    } catch (error) {
      this.#hooks = previous;
      throw error;
    }
    if (module.onActivate) this.activate();
  }

  /** Writes a private row, as an earlier version may have left it. No hook runs. */
  setRow(key: Data, value: Data): void {
    this.#state.rows.set({ key: copy(bytes(key)), value: copy(bytes(value)) });
  }

  call(procedure: string, argument: Data = ""): Uint8Array {
    return this.#procedure("call", this.caller, (moment) =>
      this.#hooks.call(procedure, copy(bytes(argument)), moment),
    );
  }

  /** Runs a query to its end, and returns the body of each page. */
  query(procedure: string, argument: Data = ""): Uint8Array[] {
    const pages = [];
    let cursor: Uint8Array = new Uint8Array();
    do {
      if (pages.length === QUERY_PAGES) throw new Error(`more than ${QUERY_PAGES} pages`);
      const [page] = this.#run("query", this.#state, this.caller, (moment) =>
        this.#hooks.query(procedure, copy(bytes(argument)), cursor, moment),
      );
      pages.push(page.body);
      cursor = page.next;
    } while (cursor.length > 0);
    return pages;
  }

  /** Puts a key as a client does, through `admit` and `react`. */
  put(key: Data, value: Data, lease = 0n): void {
    const write = { key: copy(bytes(key)), value: copy(bytes(value)), lease };
    this.#request({ kind: "put", ...write }, this.#grants.has(write.key), [write]);
  }

  /** Deletes a key or a range as a client does. An empty `rangeEnd` means no upper bound. */
  delete(key: Data, rangeEnd?: Data): void {
    const start = copy(bytes(key));
    const end = rangeEnd === undefined ? undefined : copy(bytes(rangeEnd));
    const keys = end ? this.#state.keys.range(start, end).map((it) => it.key) : [start];
    const isShown = end ? this.#grants.overlap(start, end) : this.#grants.has(start);
    const writes = keys.map((it) => ({ key: it, lease: 0n }));
    this.#request({ kind: "delete", key: start, rangeEnd: end }, isShown, writes);
  }

  /** Grants a lease as a client does. It expires in `advance`. */
  grantLease(ttlSeconds: number): bigint {
    return this.#state.grantLease(this.#timeMs + 1000 * ttlSeconds);
  }

  /** Revokes a lease as a client does. `admit` sees each key as the delete of a range. */
  revokeLease(lease: bigint): void {
    this.#state.checkLease(lease);
    this.#index += 1;
    const attached = this.#state.keys.all().filter((it) => it.lease === lease);
    const keys = attached.map((it) => it.key).filter((key) => this.#grants.has(key));
    for (const page of revocationPages(keys)) this.#admit(page);
    this.#endLease(lease, this.caller);
  }

  get(key: Data): KeyValue | undefined {
    return structuredClone(this.#state.keys.get(bytes(key)));
  }

  /** The value of a key, as text. */
  value(key: Data): string | undefined {
    const found = this.get(key);
    return found && text(found.value);
  }

  /** The value of one of the module's private rows. */
  row(key: Data): Uint8Array | undefined {
    return structuredClone(this.#state.rows.get(bytes(key))?.value);
  }

  /** Moves both clocks forward, and fires timers and expires leases in the order of their times. */
  advance(ms: number): void {
    const endMs = this.#timeMs + ms;
    for (let count = 0; count < DUE_EVENTS; count++) {
      const { timers, leases } = this.#state;
      const due = [
        ...timers.all().map((timer) => ({ atMs: timer.dueMs, timer, lease: 0n })),
        ...[...leases].map(([lease, atMs]) => ({ atMs, timer: undefined, lease })),
      ];
      const next = due.sort((a, b) => a.atMs - b.atMs).find((it) => it.atMs <= endMs);
      const nowMs = next?.atMs ?? endMs;
      this.wallTimeMs += nowMs - this.#timeMs;
      this.#timeMs = nowMs;
      if (!next) return;
      if (next.timer) this.#fire(next.timer);
      else this.#expire(next.lease);
    }
    throw new Error(`more than ${DUE_EVENTS} timers and leases were due`);
  }

  /** Runs all steps of `onActivate`, as after the activation of a new version. */
  activate(): void {
    const [key, payload] = [bytes(ACTIVATE_TIMER), new Uint8Array()];
    this.#fire({ key, dueMs: this.#timeMs, everyMs: 0, payload });
    this.advance(0);
  }

  #fire(timer: Timer): void {
    const { key, dueMs, everyMs, payload } = timer;
    if (everyMs > 0) this.#state.timers.set({ ...timer, dueMs: dueMs + everyMs });
    else this.#state.timers.delete(key);
    try {
      this.#procedure("onTimer", { kind: "timer", module: this.#hooks.module.name }, (moment) => {
        this.#hooks.onTimer(copy(key), copy(payload), moment);
      });
    } catch (error) {
      if (!(error instanceof Rejection)) throw error;
      this.logs.push({ level: "warn", message: `timer ${text(key)}: ${error.message}` });
    }
  }

  #expire(lease: bigint): void {
    this.#index += 1;
    this.#endLease(lease, { kind: "lease-expiry" });
  }

  /** A lease ends even if `react` fails, and the reaction has a revision of its own. */
  #endLease(lease: bigint, caller: Actor): void {
    const before = this.#state;
    this.#state = new State(before);
    const deletes = this.#state.endLease(lease);
    const events = this.#state.apply(deletes);
    const state = new State(this.#state);
    const writes = this.#react(before, state, caller, events);
    const kept = writes.filter((it) => it.lease !== lease);
    if (kept.some((it) => it.lease !== 0n && !state.leases.has(it.lease))) {
      this.logs.push({ level: "warn", message: "react had no effect: it used an unknown lease" });
      return;
    }
    state.apply(kept);
    this.#state = state;
  }

  #procedure<T>(hook: "call" | "onTimer", caller: Actor, run: (moment: Moment) => T): T {
    this.#index += 1;
    const state = new State(this.#state);
    const [result, call] = this.#run(hook, state, caller, run);
    this.#commit(state, caller, call.writes.all());
    for (const lease of call.revoked) this.#endLease(lease, caller);
    return result;
  }

  #request(operation: Operation, isShown: boolean, writes: Write[]): void {
    this.#index += 1;
    if (isShown) this.#admit([operation]);
    this.#commit(new State(this.#state), this.caller, writes);
  }

  #admit(operations: Operation[]): void {
    const [warnings] = this.#run("admit", this.#state, this.caller, (moment) =>
      this.#hooks.admit(structuredClone(operations), moment),
    );
    this.warnings.push(...warnings);
  }

  /** Applies the writes and the reaction to them in one revision, and keeps the resulting state. */
  #commit(state: State, caller: Actor, writes: Write[]): void {
    const events = state.apply(writes);
    state.apply(this.#react(this.#state, state, caller, events), state.revision);
    this.#state = state;
  }

  /** Runs `react` page by page. Each run sees the earlier pages, and its writes for them. */
  #react(before: State, state: State, caller: Actor, events: Event[]): Write[] {
    if (!this.#hooks.module.react) return [];
    const shown = events.filter((it) => this.#grants.has(it.key));
    const changed = new Set(shown.map((it) => id(it.key)));
    const [seen, all] = [new State(before), new Table<Write>()];
    for (const page of eventPages(shown)) {
      const react = (moment: Moment) => {
        this.#hooks.react(structuredClone(page), moment);
      };
      const { writes } = this.#run("react", state, caller, react, seen)[1];
      if (page.some((it) => differs(writes.get(it.key), it.current))) {
        throw new Error("react wrote a key that the request writes");
      }
      const kept = writes.all().filter((it) => !changed.has(id(it.key)));
      for (const write of kept) all.set(write);
      seen.passPage(page, kept);
    }
    return all.all();
  }

  #run<T>(
    hook: Environment["hook"],
    state: State,
    caller: Actor,
    run: (moment: Moment) => T,
    before = state,
  ): [T, TestCall] {
    // On a cluster, a change to the result of `init` does not outlive its call.
    this.#init(this.#config, []);
    const call = new TestCall({ ...this.#environment(hook, state), caller, keys: before.keys });
    const moment = { index: this.#index, timeMs: this.#timeMs, revision: before.revision };
    return [inCall(call, this.wallTimeMs, () => run(moment)), call];
  }

  #init(config: Uint8Array, logs: LogLine[]): void {
    const call = new TestCall({ ...this.#environment("init", this.#state), index: 0, logs });
    inCall(call, 0, () => {
      this.#hooks.init(copy(config));
    });
  }

  #environment(hook: Environment["hook"], state: State): Environment {
    const { caller, wallTimeMs, fuel, logs } = this;
    const clocks = { index: this.#index, timeMs: this.#timeMs, wallTimeMs };
    return { hook, state, keys: state.keys, grants: this.#grants, caller, fuel, logs, ...clocks };
  }
}
