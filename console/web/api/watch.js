// Watches keys, and resumes a watch after an outage without a gap.
//
// The server refuses a watch with a message instead of a status, so this turns such a message into
// what any other call would do.

import { sleep } from "../lib/time.js";
import { credentials, follow } from "./client.js";
import { ApiError, Code, isOutage } from "./error.js";

const NEEDS_SIGN_IN = /invalid auth token|user name is empty|revision of auth store is old/;
const RETRY_MS = 1000;

/** @typedef {Api.Streams["Watch/Watch"][0]["create_request"]} Request */

/**
 * Yields the responses of one stream, until it ends or can be tried again.
 * @param {Request} create_request @param {AbortSignal} signal
 */
async function* attempt(create_request, signal) {
  const token = credentials.token();
  let reason = "";
  try {
    for await (const response of follow("Watch/Watch", { create_request }, signal)) {
      reason = response.cancel_reason ?? "";
      if (!response.canceled || response.compact_revision) yield response;
      if (response.canceled) break;
    }
  } catch (error) {
    if (!isOutage(error)) throw error;
  }
  if (NEEDS_SIGN_IN.test(reason)) {
    if (token === credentials.token()) await credentials.ask();
  } else if (reason !== "") {
    const isDenied = reason.includes("permission denied");
    throw new ApiError(isDenied ? Code.PermissionDenied : Code.Unknown, reason);
  }
}

/**
 * Yields `undefined` when the connection is lost. After a response with `compact_revision`, the
 * watch goes on from that revision.
 * @param {Request} request @param {AbortSignal} signal
 * @param {boolean} [resumes] Otherwise each new stream starts at the current revision.
 * @returns {AsyncGenerator<Api.WatchResponse | undefined>}
 */
export async function* watch(request, signal, resumes = true) {
  let next = request.start_revision;
  while (!signal.aborted) {
    let isCompacted = false;
    for await (const response of attempt({ ...request, start_revision: next }, signal)) {
      const { events = [], header, created, compact_revision } = response;
      // The confirmation of a resumed watch comes before the changes that were missed.
      const isCurrent = !created || next === undefined;
      const last = events.at(-1)?.kv.mod_revision ?? (isCurrent ? header.revision : undefined);
      if (resumes && last !== undefined) next = String(BigInt(last) + 1n);
      if (compact_revision) [next, isCompacted] = [compact_revision, true];
      yield response;
    }
    if (isCompacted) continue;
    yield undefined;
    await sleep(RETRY_MS, signal);
  }
}
