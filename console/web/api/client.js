// Calls the API of the member that served the page, with the user's own credentials.
//
// A call that is refused for lack of credentials has had no effect. It waits for the user to sign
// in and is then sent again, so an expired token loses no work. No other call is retried here.

import { encode } from "../lib/bytes.js";
import { ApiError, Code, needsSignIn } from "./error.js";

/** Both etcd and Instar have a service named Cluster. */
const ETCD_METHODS = /^(Auth|KV|Lease|Maintenance|Watch)\/|^Cluster\/Member/;
const TIMEOUT_MS = 15_000;
const OPEN_STREAMS = 3;
const UPLOAD_CHUNK_BYTES = 256 * 1024;
/** For calls that wait for every member to compile a component. */
export const LONG = { timeoutMs: 600_000 };

/** @typedef {{ signal?: AbortSignal, timeoutMs?: number, file?: Blob }} Options */

/**
 * Session storage belongs to one origin and tab. A cookie would also go to the host's other ports.
 */
export const credentials = {
  token: () => sessionStorage.getItem("token") ?? "",
  user: () => sessionStorage.getItem("user") ?? "",
  /** @param {string} user @param {string} token */
  keep(user, token) {
    sessionStorage.setItem("user", user);
    sessionStorage.setItem("token", token);
  },
  forget: () => sessionStorage.clear(),
  /** Resolves once the user has signed in. The page sets it. */
  ask: () => Promise.reject(new Error("Sign in to continue.")).then(() => {}),
};

/** @param {string} name */
function address(name) {
  if (!name.includes("/")) return `api/${name}`;
  return `api/${ETCD_METHODS.test(name) ? "etcdserverpb" : "instar.v1"}.${name}`;
}

/** @param {string} json @returns {unknown} */
const parse = (json) => JSON.parse(json);

/** @typedef {{ code?: number, grpc_code?: number, message?: string }} Failure */

/** @param {Failure} failure */
function errorOf({ code, grpc_code, message }) {
  return new ApiError(code ?? grpc_code ?? Code.Unknown, message ?? "The request failed.");
}

/** @param {Response} response */
async function rejection(response) {
  const body = await response.text();
  if (!response.headers.get("content-type")?.includes("json")) {
    const code = response.status >= 500 ? Code.Unavailable : Code.Unknown;
    return new ApiError(code, body.trim() || `HTTP status ${response.status}`);
  }
  const failure = /** @type {Failure & { error?: Failure | string }} */ (parse(body));
  return errorOf(typeof failure.error === "object" ? failure.error : failure);
}

/**
 * Turns the browser's network errors into ours.
 * @param {unknown} error
 */
function explained(error) {
  if (error instanceof DOMException && error.name === "TimeoutError") {
    return new ApiError(Code.DeadlineExceeded, "The member did not respond in time.");
  }
  const isNetwork = error instanceof TypeError;
  return isNetwork ? new ApiError(Code.Unavailable, "The member cannot be reached.") : error;
}

/** @param {string} name @param {string} body @param {Options} options */
async function post(name, body, { signal, timeoutMs, file }) {
  for (;;) {
    const isSignIn = name === "Auth/Authenticate";
    const token = isSignIn ? "" : credentials.token();
    const signals = [signal ?? [], timeoutMs ? AbortSignal.timeout(timeoutMs) : []].flat();
    const response = await fetch(address(name), {
      method: "POST",
      headers: {
        "content-type": "application/json",
        ...(token && { authorization: token }),
        ...(isSignIn && { "grpc-metadata-instar-may-sign-out": "true" }),
      },
      body: file ? new Blob([body, "\n", file]) : body,
      signal: AbortSignal.any(signals),
    });
    if (response.ok) return response;
    const error = await rejection(response);
    // A module may fail a call with any status, so only the server's own texts count.
    if (!needsSignIn(error) || !error.message.startsWith("etcdserver: ")) throw error;
    // The token has already ended.
    if (name === "Tokens/SignOut") return new Response("{}");
    if (token === credentials.token()) await credentials.ask();
  }
}

/**
 * An array is sent as a stream of messages.
 * @template {keyof Api.Calls} Name
 * @param {Name} name @param {Api.Calls[Name][0]} request @param {Options} [options]
 * @returns {Promise<Api.Calls[Name][1]>}
 */
export async function call(name, request, options) {
  const body = [request]
    .flat()
    .map((message) => JSON.stringify(message))
    .join("\n");
  try {
    const response = await post(name, body, { timeoutMs: TIMEOUT_MS, ...options });
    return parse(await response.text());
  } catch (error) {
    throw explained(error);
  }
}

/**
 * Like `stream`, for a call that never ends by itself. Without TLS a browser has six connections to
 * a host for all its tabs. So the stream fails as in an outage once the tabs have opened a few newer
 * ones, and its caller resumes it: many streams take turns, and other calls find a connection.
 * @template {keyof Api.Streams} Name
 * @param {Name} name @param {Api.Streams[Name][0]} request @param {AbortSignal} signal
 * @returns {AsyncGenerator<Api.Streams[Name][1]>}
 */
export async function* follow(name, request, signal) {
  const [openings, displaced] = [new BroadcastChannel("streams"), new AbortController()];
  const reason = new ApiError(Code.Unavailable, "Other tabs of the console use the connections.");
  let newer = 0;
  openings.onmessage = () => ++newer === OPEN_STREAMS && displaced.abort(reason);
  if (location.protocol === "http:") openings.postMessage(name);
  try {
    yield* stream(name, request, AbortSignal.any([signal, displaced.signal]));
  } catch (error) {
    throw displaced.signal.aborted ? reason : error;
  } finally {
    openings.close();
  }
}

/**
 * Yields the messages of a call. Leaving the loop or aborting the signal cancels it.
 * @template {keyof Api.Streams} Name
 * @param {Name} name @param {Api.Streams[Name][0]} request @param {AbortSignal} signal
 * @returns {AsyncGenerator<Api.Streams[Name][1]>}
 */
export async function* stream(name, request, signal) {
  const ended = new AbortController();
  try {
    const options = { signal: AbortSignal.any([signal, ended.signal]) };
    const { body } = await post(name, JSON.stringify(request), options);
    const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let read = await reader?.read(); read?.value; read = await reader?.read()) {
      const lines = read.value.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop() ?? "";
      for (const line of lines.filter(Boolean)) {
        const { result, error } = /** @type {{ result: never, error?: Failure }} */ (parse(line));
        if (error) throw errorOf(error);
        signal.throwIfAborted();
        yield result;
      }
    }
  } catch (error) {
    throw explained(error);
  } finally {
    ended.abort();
  }
}

/**
 * Gets a file that the member serves under the console's address.
 * @param {string} path
 */
export async function download(path, timeoutMs = TIMEOUT_MS) {
  try {
    const response = await fetch(path, { signal: AbortSignal.timeout(timeoutMs) });
    if (!response.ok) throw await rejection(response);
    return await response.blob();
  } catch (error) {
    throw explained(error);
  }
}

/**
 * The messages that upload a component.
 * @param {Bytes} component
 */
export function chunks(component) {
  const messages = [];
  for (let at = 0; at < component.length; at += UPLOAD_CHUNK_BYTES) {
    messages.push({ data: encode(component.slice(at, at + UPLOAD_CHUNK_BYTES)) });
  }
  return messages;
}
