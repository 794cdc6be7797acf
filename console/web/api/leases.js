// Reads leases. The API lists only their IDs, so each one needs a call of its own.

import { call } from "./client.js";
import { Code, hasCode } from "./error.js";

/** Calls in flight. A browser has six connections to a host, and the other polls need some. */
const PARALLEL_CALLS = 3;

/**
 * In ascending order, which unlike the server's is the same in every poll.
 * @param {AbortSignal} signal
 */
export async function leaseIds(signal) {
  const { leases = [] } = await call("Lease/LeaseLeases", {}, { signal });
  return [...BigInt64Array.from(leases, ({ ID }) => BigInt(ID)).sort()].map(String);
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
