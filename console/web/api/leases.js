// Reads leases. The API lists only their IDs, so each one needs a call of its own.

import { call } from "./client.js";
import { Code, hasCode } from "./error.js";

/** Calls in flight. A browser has six connections to a host, and the other polls need some. */
const PARALLEL_CALLS = 3;

/** The pages of the tree that are searched for the leases of a user who may not list them. */
const SEARCHED_PAGES = 30;

/**
 * The leases of the keys that the user may read.
 * @param {AbortSignal} signal @returns {Promise<Listed>}
 */
async function ofReadableKeys(signal) {
  const [ids, pending] = [new Set(/** @type {Api.Int[]} */ ([])), [{ prefix: "", start: "" }]];
  for (let read = 0; read < SEARCHED_PAGES && pending.length > 0; read++) {
    const [page] = pending.splice(0, 1);
    const request = { ...page, serializable: false };
    const { entries = [], next } = await call("Browse/Level", request, { signal });
    for (const { key, is_prefix, lease } of entries) {
      if (is_prefix) pending.push({ prefix: key, start: "" });
      else if (lease) ids.add(lease);
    }
    if (next) pending.push({ ...page, start: next });
  }
  return { ids: [...ids], extent: pending.length > 0 ? "some keys" : "own keys" };
}

/** @typedef {{ ids: Api.Int[], extent: "all" | "own keys" | "some keys" }} Listed */

/**
 * In ascending order, which unlike the server's is the same in every poll.
 * @param {AbortSignal} signal @returns {Promise<Listed>}
 */
export async function leaseIds(signal) {
  /** @type {Listed} */
  let listed;
  try {
    const { leases = [] } = await call("Lease/LeaseLeases", {}, { signal });
    listed = { ids: leases.map(({ ID }) => ID), extent: "all" };
  } catch (error) {
    if (!hasCode(error, Code.PermissionDenied)) throw error;
    listed = await ofReadableKeys(signal);
  }
  return { ...listed, ids: [...BigInt64Array.from(listed.ids, BigInt).sort()].map(String) };
}

/**
 * @param {Api.Int} ID @param {AbortSignal} signal
 * @returns {Promise<Api.Lease & { ID: Api.Int, isHidden?: boolean }>} With a TTL of -1 if it is
 *   gone.
 */
export async function getLease(ID, signal) {
  try {
    return { ...(await call("Lease/LeaseTimeToLive", { ID, keys: true }, { signal })), ID };
  } catch (error) {
    if (!hasCode(error, Code.PermissionDenied)) throw error;
    // The user may not read one of its keys.
    return {
      ...(await call("Lease/LeaseTimeToLive", { ID, keys: false }, { signal })),
      ID,
      isHidden: true,
    };
  }
}

/**
 * Leaves out those that are gone.
 * @param {Api.Int[]} ids @param {AbortSignal} signal
 */
export async function getLeases(ids, signal) {
  const leases = [];
  for (let at = 0; at < ids.length; at += PARALLEL_CALLS) {
    leases.push(
      ...(await Promise.all(ids.slice(at, at + PARALLEL_CALLS).map((id) => getLease(id, signal)))),
    );
  }
  return leases.filter(({ TTL }) => TTL !== "-1");
}
