// The error of a call, and what kind of error it is.

/** The gRPC status codes that the console tells apart. */
export const Code = {
  Unknown: 2,
  DeadlineExceeded: 4,
  PermissionDenied: 7,
  Aborted: 10,
  OutOfRange: 11,
  Unimplemented: 12,
  Unavailable: 14,
  Unauthenticated: 16,
};

export class ApiError extends Error {
  /** @param {number} code @param {string} message */
  constructor(code, message) {
    super(message);
    this.code = code;
  }
}

/** @param {unknown} error @param {...number} codes */
export const hasCode = (error, ...codes) => error instanceof ApiError && codes.includes(error.code);

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/**
 * Whether the same call may succeed later.
 * @param {unknown} error
 */
export const isOutage = (error) => hasCode(error, Code.Unavailable, Code.DeadlineExceeded);

/** @param {unknown} error */
export const isCompacted = (error) =>
  hasCode(error, Code.OutOfRange) && messageOf(error).includes("compacted");

/**
 * Whether the call was refused for lack of valid credentials.
 * @param {unknown} error
 */
export function needsSignIn(error) {
  const texts = ["etcdserver: user name is empty", "etcdserver: revision of auth store is old"];
  return hasCode(error, Code.Unauthenticated) || texts.includes(messageOf(error));
}
