// Rejections. A thrown rejection is a normal result, and any other exception is a module failure.

/** The gRPC status codes that a rejection may use. */
export const Code = {
  InvalidArgument: 3,
  NotFound: 5,
  AlreadyExists: 6,
  PermissionDenied: 7,
  ResourceExhausted: 8,
  FailedPrecondition: 9,
  Aborted: 10,
  OutOfRange: 11,
  Unimplemented: 12,
  Internal: 13,
} as const;
export type Code = (typeof Code)[keyof typeof Code];

/** Throw this to reject a request. The call's writes are discarded. */
export class Rejection extends Error {
  override name = "Rejection";
  readonly code: Code;

  constructor(code: Code, message: string) {
    super(message);
    this.code = code;
  }

  static invalidArgument(message: string): Rejection {
    return new Rejection(Code.InvalidArgument, message);
  }

  /** The current state does not allow the request. */
  static failedPrecondition(message: string): Rejection {
    return new Rejection(Code.FailedPrecondition, message);
  }
}

const REASONS = {
  "not-granted": [Code.PermissionDenied, "the key is outside the module's granted prefixes"],
  "too-much": [Code.ResourceExhausted, "the call has exceeded a limit on its writes"],
  "read-only": [Code.Internal, "this hook cannot make that change"],
  "no-key": [Code.InvalidArgument, "the key is empty"],
  "not-found": [Code.NotFound, "the lease does not exist"],
} as const;

/** Why the host refused an operation. */
export type Reason = keyof typeof REASONS;

/** Thrown when the host refuses an operation. Unless it is caught, it rejects the request. */
export class Refusal extends Rejection {
  override name = "Refusal";
  readonly reason: Reason;

  constructor(reason: Reason) {
    super(REASONS[reason][0], REASONS[reason][1]);
    this.reason = reason;
  }
}
