// Splits a large request for `admit` and `react`, as a cluster does.

import type { Event, Operation } from "../module.ts";
import { copy } from "./call.ts";

const PAGE_KEYS = 1000;
const PAGE_BYTES = 2 << 20;

/** The first event of a page may have any size. */
export function eventPages(events: Event[]): Event[][] {
  const pages: Event[][] = [];
  let bytes = 0;
  for (const event of events) {
    const { key, current, previous } = event;
    const size = key.length + (current?.value.length ?? 0) + (previous?.value.length ?? 0);
    const page = pages.at(-1);
    if (page && page.length < PAGE_KEYS && bytes + size <= PAGE_BYTES) {
      page.push(event);
      bytes += size;
    } else {
      pages.push([event]);
      bytes = size;
    }
  }
  return pages;
}

/** Each key becomes the delete of a range with only that key. */
export function revocationPages(keys: Uint8Array[]): Operation[][] {
  const pages: Operation[][] = [];
  let bytes = 0;
  for (const key of keys) {
    const rangeEnd = copy(Buffer.concat([key, new Uint8Array(1)]));
    const operation: Operation = { kind: "delete", key, rangeEnd };
    const page = pages.at(-1);
    if (page && page.length < PAGE_KEYS && bytes < PAGE_BYTES) {
      page.push(operation);
      bytes += 2 * key.length;
    } else {
      pages.push([operation]);
      bytes = 2 * key.length;
    }
  }
  return pages;
}
