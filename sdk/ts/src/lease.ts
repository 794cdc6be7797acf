// etcd's leases.

import { host, leaseId, U32_MAX, unsigned } from "./host.ts";

/** Clients can keep alive, inspect and revoke these leases. A function may throw a `Refusal`. */
export const lease = {
  /** Grants a lease, which this call may attach keys to, and returns its ID. */
  grant(ttlSeconds: number): bigint {
    return host().leaseGrant(unsigned("ttlSeconds", ttlSeconds, U32_MAX));
  },

  /** Revokes a lease after the call's other writes. Its keys are deleted in another revision. */
  revoke(id: bigint): void {
    host().leaseRevoke(leaseId(id));
  },
};
