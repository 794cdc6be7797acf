// Reads and writes keys: single keys by compare-and-swap, and whole prefixes in batches.

import { decode, encode, prefixRange } from "../lib/bytes.js";
import { call } from "./client.js";
import { ApiError, isCompacted, messageOf } from "./error.js";

/** The size that a page of keys should have, and the bounds of its length. */
const PAGE = { bytes: 4 << 20, first: 16, most: 1000 };
/** Half of the default of --max-txn-ops, because each nested transaction counts too. */
const BATCH_KEYS = 64;
/** What a transaction needs for each key, besides the key and its value. */
const KEY_OVERHEAD_BYTES = 64;

/** @typedef {{ key: Bytes, value: Bytes, lease?: Api.Int }} Pair */

/** @param {Bytes} key @param {Api.Int} revision 0 means that the key does not exist. */
function unchanged(key, revision) {
  return [
    /** @type {const} */ ({
      key: encode(key),
      target: "MOD",
      result: "EQUAL",
      mod_revision: revision,
    }),
  ];
}

/** @param {Bytes} key @param {{ revision?: Api.Int, serializable?: boolean }} [options] */
export async function getKey(key, options) {
  return (await call("KV/Range", { key: encode(key), ...options })).kvs?.[0];
}

/**
 * Writes or deletes a key, unless it has changed since `seen`.
 * @param {Bytes} key @param {Api.KeyValue | undefined} seen @param {Bytes | undefined} value
 * @param {Api.Int} [lease] Without it, a write keeps the key's lease.
 * @returns {Promise<{ isSaved: boolean, current?: Api.KeyValue }>} `current` is set after a
 *   conflict.
 */
export async function swap(key, seen, value, lease) {
  const change =
    value === undefined
      ? { request_delete_range: { key: encode(key) } }
      : {
          request_put: {
            key: encode(key),
            value: encode(value),
            lease,
            ignore_lease: lease === undefined && Boolean(seen?.lease),
          },
        };
  const { succeeded, responses } = await call("KV/Txn", {
    compare: unchanged(key, seen?.mod_revision ?? "0"),
    success: [change],
    failure: [{ request_range: { key: encode(key) } }],
  });
  return { isSaved: succeeded === true, current: responses?.[0]?.response_range?.kvs?.[0] };
}

/** @param {Bytes} prefix */
export async function countKeys(prefix) {
  const { count, header } = await call("KV/Range", { ...prefixRange(prefix), count_only: true });
  return { keys: Number(count ?? 0), revision: header.revision ?? "0" };
}

/**
 * Finds the revision that emptied a prefix, by counting its keys at ever older revisions and then
 * bisecting. Keys that existed only briefly, long ago, may be missed.
 * @param {Bytes} prefix @param {AbortSignal} signal
 * @returns {Promise<{ keys: number, revision: bigint } | undefined>} What it deleted.
 */
export async function lastEmptying(prefix, signal) {
  /** @param {bigint} revision @returns {Promise<number | undefined>} Unless it is compacted. */
  const keysAt = async (revision) => {
    if (revision < 1n) return undefined;
    const request = { ...prefixRange(prefix), count_only: true, revision: String(revision) };
    try {
      return Number((await call("KV/Range", request, { signal })).count ?? 0);
    } catch (error) {
      if (isCompacted(error)) return undefined;
      throw error;
    }
  };
  const now = await countKeys(prefix);
  if (now.keys > 0) return undefined;
  let empty = BigInt(now.revision);
  let before = empty - 1n;
  let keys = await keysAt(before);
  for (let step = 2n; keys === 0; step *= 2n) {
    empty = before;
    before -= step;
    keys = await keysAt(before);
  }
  while (empty - before > 1n) {
    const middle = (before + empty) / 2n;
    const found = await keysAt(middle);
    if (found === 0) empty = middle;
    else [before, keys] = [middle, found];
  }
  return keys ? { keys, revision: empty } : undefined;
}

/**
 * Deletes the keys under a prefix, unless one of them was created after a revision.
 * @param {Bytes} prefix @param {Api.Int} revision
 * @returns {Promise<{ keys: number, revision: Api.Int } | undefined>} What was deleted, and when.
 */
export async function deleteKnown(prefix, revision) {
  const [range, create_revision] = [prefixRange(prefix), String(BigInt(revision) + 1n)];
  const { succeeded, responses, header } = await call("KV/Txn", {
    compare: [{ ...range, target: "CREATE", result: "LESS", create_revision }],
    success: [{ request_delete_range: range }],
  });
  const keys = Number(responses?.[0]?.response_delete_range?.deleted ?? 0);
  return succeeded ? { keys, revision: header?.revision ?? "0" } : undefined;
}

/**
 * Yields the keys under a prefix in pages, all as of one revision.
 * @param {Bytes} prefix @param {Api.Int | undefined} revision @param {AbortSignal} signal
 */
export async function* pages(prefix, revision, signal) {
  const request = { ...prefixRange(prefix), revision, limit: PAGE.first };
  for (;;) {
    const { kvs = [], more } = await call("KV/Range", request, { signal });
    yield kvs;
    if (!more) return;
    const bytes = kvs.reduce((sum, kv) => sum + kv.key.length + (kv.value?.length ?? 0), 0);
    request.limit = Math.min(
      PAGE.most,
      2 * request.limit,
      Math.ceil((PAGE.bytes / bytes) * kvs.length),
    );
    request.key = encode(`${decode(kvs[kvs.length - 1].key)}\0`);
  }
}

/**
 * @param {Pair[]} batch @param {boolean} overwrites @returns {Promise<number>} The keys written.
 */
async function writeBatch(batch, overwrites) {
  const success = batch.map(({ key, value, lease }) => {
    const put = { request_put: { key: encode(key), value: encode(value), lease } };
    return overwrites ? put : { request_txn: { compare: unchanged(key, "0"), success: [put] } };
  });
  try {
    const { responses = [] } = await call("KV/Txn", { success });
    return overwrites ? batch.length : responses.filter((it) => it.response_txn?.succeeded).length;
  } catch (error) {
    const isTooLong = error instanceof ApiError && messageOf(error).includes("too many operations");
    if (!isTooLong || batch.length === 1) throw error;
    const half = Math.ceil(batch.length / 2);
    return (
      (await writeBatch(batch.slice(0, half), overwrites)) +
      (await writeBatch(batch.slice(half), overwrites))
    );
  }
}

/**
 * Writes distinct keys in several transactions. Yields the result of each.
 * @param {Pair[]} pairs @param {boolean} overwrites @param {number} maxRequestBytes
 */
export async function* writeAll(pairs, overwrites, maxRequestBytes) {
  const bytesOf = (/** @type {Pair} */ it) =>
    2 * it.key.length + it.value.length + KEY_OVERHEAD_BYTES;
  for (let start = 0, end = 0; start < pairs.length; start = end) {
    let bytes = bytesOf(pairs[end++]);
    while (
      end < Math.min(pairs.length, start + BATCH_KEYS) &&
      (bytes += bytesOf(pairs[end])) < maxRequestBytes / 2
    ) {
      end++;
    }
    const written = await writeBatch(pairs.slice(start, end), overwrites);
    yield { written, skipped: end - start - written };
  }
}
