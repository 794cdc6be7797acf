// Reads keys, and changes them unless another client has done so.

import { encode, prefixRange } from "../lib/bytes.js";
import { call } from "./client.js";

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
