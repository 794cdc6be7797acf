// The replicated state of the test host.

package instartest

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"instar"
)

type state struct {
	keys map[string]instar.KeyValue
	rows map[string][]byte
	// leases has the time at which each lease expires.
	leases    map[instar.LeaseID]time.Duration
	lastLease instar.LeaseID
	timers    map[string]timer
}

type timer struct {
	due, every time.Duration
	payload    string
}

// changes has the keys that one revision writes. A deleted key is nil.
type changes map[string]*instar.KeyValue

func (s *state) clone() state {
	return state{
		maps.Clone(s.keys), maps.Clone(s.rows), maps.Clone(s.leases), s.lastLease,
		maps.Clone(s.timers),
	}
}

func (s *state) grant(expiry time.Duration) instar.LeaseID {
	s.lastLease++
	s.leases[s.lastLease] = expiry
	return s.lastLease
}

func (s *state) checkLeases(changes changes) error {
	for _, put := range changes {
		if put == nil || put.Lease == 0 {
			continue
		}
		if err := s.checkLease(put.Lease); err != nil {
			return err
		}
	}
	return nil
}

func (s *state) checkLease(lease instar.LeaseID) error {
	if _, exists := s.leases[lease]; !exists {
		return instar.Reject(instar.NotFound, "etcdserver: requested lease not found")
	}
	return nil
}

// set replaces a key, or deletes it if current is nil.
func (s *state) set(key string, current *instar.KeyValue) {
	if current == nil {
		delete(s.keys, key)
	} else {
		s.keys[key] = *current
	}
}

func (s *state) changesOf(operations []instar.Operation) changes {
	all := changes{}
	for _, operation := range operations {
		key := operation.Key
		switch operation.Kind {
		case instar.Put:
			all[key] = &instar.KeyValue{Key: key, Value: operation.Value, Lease: operation.Lease}
		case instar.Delete:
			all[key] = nil
		case instar.DeleteRange:
			for _, key := range firstKeys(s.keys, key, operation.End, math.MaxUint32) {
				all[key] = nil
			}
		}
	}
	return all
}

func (s *state) deletionsOf(lease instar.LeaseID) changes {
	deletions := changes{}
	for key, found := range s.keys {
		if found.Lease == lease {
			deletions[key] = nil
		}
	}
	return deletions
}

// copyOf returns a key that the module may change without changing the state.
func copyOf(original instar.KeyValue) *instar.KeyValue {
	original.Value = bytes.Clone(original.Value)
	return &original
}

// isSame reports whether two writes leave a key with the same value and lease. A delete is nil.
func isSame(a, b *instar.KeyValue) bool {
	if a == nil || b == nil {
		return a == b
	}
	return bytes.Equal(a.Value, b.Value) && a.Lease == b.Lease
}

func inRange(key, start, end string) bool {
	return key >= start && (end == "" || key < end)
}

// firstKeys returns up to limit keys of a range, in order.
func firstKeys[V any](table map[string]V, start, end string, limit uint32) []string {
	var keys []string
	for key := range table {
		if inRange(key, start, end) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys[:min(uint32(len(keys)), limit)]
}

// never is later than any time that a test reaches.
const never = time.Duration(math.MaxInt64)

// earliest returns the entry that is due first, and when. For an empty table that is never.
func earliest[K cmp.Ordered, V any](table map[K]V, due func(V) time.Duration) (K, time.Duration) {
	var first K
	when := never
	for key, value := range table {
		if at := due(value); at < when || at == when && key < first {
			first, when = key, at
		}
	}
	return first, when
}
