// Leases, which delete their keys when they expire, and timers, which call the module later.

package instar

import (
	"fmt"
	"math"
	"time"
)

// LeaseID identifies a lease. 0 means no lease.
type LeaseID int64

// Leases grants and revokes etcd's leases. Clients can keep alive, inspect and revoke them.
type Leases struct{ host Host }

// Grant grants a lease, which this call may attach keys to. The TTL is rounded up to whole seconds,
// and to the cluster's minimum.
func (l Leases) Grant(ttl time.Duration) (LeaseID, error) {
	id, err := l.host.LeaseGrant(uint32(min(roundUp(ttl, time.Second), math.MaxUint32)))
	if err != nil {
		return 0, fmt.Errorf("cannot grant a lease: %w", err)
	}
	return id, nil
}

// Revoke revokes a lease after the call's other writes. Its keys are deleted in a revision of their
// own. React may not revoke a lease.
func (l Leases) Revoke(id LeaseID) error {
	if err := l.host.LeaseRevoke(id); err != nil {
		return fmt.Errorf("cannot revoke lease %x: %w", uint64(id), err)
	}
	return nil
}

// Timers sets the timers that run [Module.OnTimer]. They are part of the replicated state, so each
// fires exactly once and never early. A name and a payload have at most 4 KiB each.
type Timers struct{ host Host }

// Set sets a timer that fires once, replacing any other of this name.
func (t Timers) Set(name string, after time.Duration, payload []byte) error {
	return t.Repeat(name, after, 0, payload)
}

// Repeat is like [Timers.Set], but the timer then fires at an interval (at least 10 ms) until it is
// cancelled. With an interval of 0 it fires once.
func (t Timers) Repeat(name string, after, every time.Duration, payload []byte) error {
	afterMs, everyMs := roundUp(after, time.Millisecond), roundUp(every, time.Millisecond)
	return failed("set timer", name, t.host.TimerSet(name, afterMs, everyMs, payload))
}

// Cancel removes the timer of this name, if there is one.
func (t Timers) Cancel(name string) error {
	return failed("cancel timer", name, t.host.TimerCancel(name))
}

func roundUp(d, unit time.Duration) uint64 {
	if d <= 0 {
		return 0
	}
	return uint64((d-1)/unit) + 1
}
