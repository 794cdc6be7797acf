// Locks and elections: who holds each, and who waits.
//
// The server keeps no list of them. Every client that takes part creates the key `NAME/LEASE`,
// attached to that lease, and the oldest key wins. So the page finds them among the leases' keys.

import { call } from "../../api/client.js";
import { countKeys } from "../../api/keys.js";
import { getLeases, leaseIds } from "../../api/leases.js";
import { decode, fromLabel, label, prefixRange } from "../../lib/bytes.js";
import { count, counted, hexId } from "../../lib/format.js";
import { bytesIn, go, href, keyHref } from "../../lib/route.js";
import { unlessDenied } from "../../state/session.js";
import { h } from "../../ui/dom.js";
import { live } from "../../ui/feedback.js";
import { input } from "../../ui/form.js";
import { icon } from "../../ui/icons.js";
import {
  badge,
  card,
  code,
  heading,
  link,
  muted,
  notice,
  row,
  state,
  table,
} from "../../ui/parts.js";
import { extentNote, leaseLink, timeLeft } from "./leases.js";

/** @import { Visit } from "../../lib/route.js" @import { Column } from "../../ui/parts.js" */

const SEARCHED_LEASES = 300;
/** The server reads all keys of a name to sort them, in every poll. */
const SORTED_KEYS = 5000;
const SHOWN = { names: 30, participants: 20, valueBytes: 200 };
/** The pause between polls grows with their cost. */
const POLL_MS = { least: 2000, perLease: 50 };

/** @param {Bytes} key @param {Api.Int} [lease] @returns {Bytes | undefined} */
function lockName(key, lease) {
  const suffix = `/${hexId(lease)}`;
  return lease && key.endsWith(suffix) ? key.slice(0, -suffix.length) : undefined;
}

/**
 * Returns `null` if nobody holds the lock.
 * @param {Bytes} name @param {Api.Lease[]} known @param {AbortSignal} signal
 */
async function queue(name, known, signal) {
  const request = { ...prefixRange(`${name}/`), limit: SHOWN.participants };
  const { keys } = await countKeys(`${name}/`);
  if (keys > SORTED_KEYS)
    return notice(
      "info",
      `${label(name)} has ${count(keys)} keys`,
      "That is too many to sort by age.",
    );
  const sorted = call(
    "KV/Range",
    { ...request, sort_target: "CREATE", sort_order: "ASCEND" },
    { signal },
  );
  const { kvs = [], count: all } = await sorted;
  if (!kvs.some((kv) => lockName(decode(kv.key), kv.lease) === name)) return null;
  const unknown = kvs.flatMap(({ lease }) =>
    lease && !known.some(({ ID }) => ID === lease) ? [lease] : [],
  );
  const leases = [...known, ...(await getLeases(unknown, signal))];
  const isElection = kvs.some((kv) => kv.value);
  /** @type {Column[]} */
  const columns = [
    "Position",
    isElection ? "Proposal" : "Key",
    "Lease",
    ["Time left", "wide"],
    ["Since revision", "number wide"],
  ];
  const rows = kvs.map((kv, at) => {
    const [key, lease] = [decode(kv.key), leases.find(({ ID }) => ID === kv.lease)];
    const position =
      at === 0
        ? badge("good", isElection ? "Leader" : "Holder")
        : badge("neutral", `Waiting, ${at}`);
    const who = link(keyHref(key), code(label(decode(kv.value).slice(0, SHOWN.valueBytes) || key)));
    return row(columns, kv.key, [
      position,
      who,
      kv.lease && leaseLink(kv.lease),
      lease && timeLeft(lease),
      count(kv.create_revision),
    ]);
  });
  const about = [
    muted(`${count(Number(all) - 1)} waiting`),
    badge("info", isElection ? "Election" : "Lock"),
  ];
  return card(code(label(name)), about, table(label(name), columns, rows));
}

/** @param {string} title */
function none(title) {
  const [lock, elect] = [code("instarctl lock NAME"), code("instarctl elect NAME PROPOSAL")];
  return card("", "", state("lock", title, ["Try ", lock, " or ", elect, "."]));
}

/**
 * Clients differ in whether a slash at the end is part of the name, so both are looked up.
 * @param {Bytes} name @param {AbortSignal} signal
 */
async function named(name, signal) {
  const other = name.endsWith("/") ? name.slice(0, -1) : `${name}/`;
  const found = await queue(name, [], signal);
  return found ?? (await unlessDenied(queue(other, [], signal))) ?? none("Nobody holds it");
}

/** @param {Bytes} name */
function lookUp(name) {
  const typed = input({
    "type": "search",
    "value": label(name),
    "placeholder": "Name of a lock or election",
    "aria-label": "Name of a lock or election",
  });
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    go(href("locks", { name: label(fromLabel(typed.value)) || undefined }));
  };
  return h("form", { role: "search", class: "find", onsubmit }, icon("search"), typed);
}

/** @param {Visit} visit */
export function locksPage(visit) {
  const [wanted, { signal }] = [bytesIn(visit, "name"), visit];
  let searched = 0;
  const view = live(
    signal,
    () => Math.max(POLL_MS.least, searched * POLL_MS.perLease),
    async () => {
      if (wanted !== "") return named(wanted, signal);
      const { ids, extent } = await leaseIds(signal);
      searched = Math.min(ids.length, SEARCHED_LEASES);
      const leases = await getLeases(ids.slice(0, searched), signal);
      const found = leases.flatMap(({ ID, keys = [] }) =>
        keys.flatMap((key) => lockName(decode(key), ID) ?? []),
      );
      const names = [...new Set(found)].sort();
      /** @type {(HTMLElement | null)[]} */
      const cards = [];
      for (const name of names.slice(0, SHOWN.names)) {
        const shown = await unlessDenied(queue(name, leases, signal));
        const denied = notice("info", `You may not read all keys of ${label(name)}`);
        cards.push(shown === undefined ? denied : shown);
      }
      const part = `Showing up to ${SHOWN.names} from ${count(searched)} of ${counted(ids.length, "lease")}`;
      const partial =
        (searched < ids.length || names.length > SHOWN.names) &&
        notice("info", part, "Look up any other by its name.");
      const shown = cards.some(Boolean) ? cards : none("No locks or elections");
      return [extentNote(extent), partial, shown];
    },
  );
  return [
    heading(
      "Locks and elections",
      "The client whose key is oldest holds the lock, or leads.",
      lookUp(wanted),
    ),
    view.element,
  ];
}
