// Watches keys. The server refuses a watch with a message instead of a status, so this turns such a
// message into what any other call would do.

import { credentials, stream } from "./client.js";
import { ApiError, Code } from "./error.js";

const NEEDS_SIGN_IN = /invalid auth token|user name is empty|revision of auth store is old/;

/**
 * A response with `compact_revision` is the last one.
 * @param {Api.Streams["Watch/Watch"][0]["create_request"]} create_request
 * @param {AbortSignal} signal @returns {AsyncGenerator<Api.WatchResponse>}
 */
export async function* watch(create_request, signal) {
  const token = credentials.token();
  let reason = "";
  for await (const response of stream("Watch/Watch", { create_request }, signal)) {
    reason = response.cancel_reason ?? "";
    if (!response.canceled || response.compact_revision) yield response;
    if (response.canceled) break;
  }
  if (NEEDS_SIGN_IN.test(reason)) {
    if (token === credentials.token()) await credentials.ask();
    yield* watch(create_request, signal);
  } else if (reason !== "") {
    throw new ApiError(
      reason.includes("permission denied") ? Code.PermissionDenied : Code.Unknown,
      reason,
    );
  }
}
