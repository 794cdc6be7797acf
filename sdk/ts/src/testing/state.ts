// The test host's replicated state, and the prefixes that the module may access.

import { prefixEnd } from "../data.ts";
import { Code, Rejection } from "../errors.ts";
import type { KeyValue } from "../kv.ts";
import type { Event } from "../module.ts";
import type { Row } from "../store.ts";
import { id, Table } from "./table.ts";

export interface Timer {
  /** The timer's name. */
  key: Uint8Array;
  dueMs: number;
  everyMs: number;
  payload: Uint8Array;
}

/** A put, or a delete if there is no value. */
export interface Write {
  key: Uint8Array;
  value?: Uint8Array;
  lease: bigint;
}

/** An entry changes a copy, which replaces the original if the entry succeeds. */
export class State {
  readonly keys: Table<KeyValue>;
  readonly rows: Table<Row>;
  readonly timers: Table<Timer>;
  /** When each lease expires, in replicated time. */
  readonly leases: Map<bigint, number>;
  lastLease: bigint;
  revision: number;

  constructor(original?: State) {
    this.keys = new Table(original?.keys);
    this.rows = new Table(original?.rows);
    this.timers = new Table(original?.timers);
    this.leases = new Map(original?.leases);
    this.lastLease = original?.lastLease ?? 0n;
    this.revision = original?.revision ?? 1;
  }

  grantLease(expiryMs: number): bigint {
    this.leases.set(++this.lastLease, expiryMs);
    return this.lastLease;
  }

  checkLease(lease: bigint): void {
    if (!this.leases.has(lease)) {
      throw new Rejection(Code.NotFound, "etcdserver: requested lease not found");
    }
  }

  /** Updates the keys that `react` reads, after a page of events and its writes for them. */
  passPage(page: Event[], writes: Write[]): void {
    const own = writes.map(({ key, value, lease }) => ({
      key,
      current: value && { key, value, lease, createRevision: 0, modRevision: 0, version: 0 },
    }));
    for (const { key, current } of [...page, ...own]) {
      if (current) this.keys.set(current);
      else this.keys.delete(key);
    }
  }

  /** Removes a lease, and returns the deletes of its keys. */
  endLease(lease: bigint): Write[] {
    this.leases.delete(lease);
    return this.keys.all().flatMap((it) => (it.lease === lease ? { key: it.key, lease: 0n } : []));
  }

  /** Applies writes to different keys, by default in a new revision, and returns the changes. */
  apply(writes: Write[], revision = this.revision + 1): Event[] {
    const events: Event[] = [];
    for (const { key, value, lease } of writes) {
      if (lease !== 0n) this.checkLease(lease);
      const previous = this.keys.get(key);
      const current = value && {
        key,
        value,
        createRevision: previous?.createRevision ?? revision,
        modRevision: revision,
        version: (previous?.version ?? 0) + 1,
        lease,
      };
      if (current) this.keys.set(current);
      else this.keys.delete(key);
      if (current ?? previous) events.push({ key, current, previous });
    }
    if (events.length > 0) this.revision = revision;
    return events;
  }
}

/** In a range, an empty `end` means no upper bound. */
export class Grants {
  readonly #ranges: [start: string, end: string][];

  constructor(prefixes: Uint8Array[]) {
    this.#ranges = prefixes.map((prefix) => [id(prefix), id(prefixEnd(prefix))]);
  }

  has(key: Uint8Array): boolean {
    return this.#ranges.some(([prefix]) => id(key).startsWith(prefix));
  }

  contain(start: Uint8Array, end: Uint8Array): boolean {
    const endsBy = (to: string) => to === "" || (end.length > 0 && id(end) <= to);
    return this.#ranges.some(([prefix, to]) => id(start).startsWith(prefix) && endsBy(to));
  }

  overlap(start: Uint8Array, end: Uint8Array): boolean {
    return this.#ranges.some(
      ([from, to]) => (to === "" || id(start) < to) && (end.length === 0 || id(end) > from),
    );
  }
}
