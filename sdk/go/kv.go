// Access to the keys that clients see.

package instar

import (
	"iter"
	"math"
)

// KV gives access to the keys under the prefixes that the operator granted to the module. Reads see
// the state before the log entry, plus this call's own writes. Keys need not be UTF-8.
//
// A range goes from start (inclusive) to end (exclusive), and must lie under one granted prefix.
// An empty end means no upper bound. [PrefixEnd] returns the end for a prefix.
type KV struct{ host Host }

// KeyValue is a key with its value. For a key that this call wrote, all revisions are 0.
type KeyValue struct {
	Key            string
	Value          []byte
	CreateRevision uint64
	ModRevision    uint64
	Version        uint64
	// Lease is 0 if the key has no lease.
	Lease LeaseID
}

// MaxRead is the number of keys or rows that one read returns at most.
const MaxRead = 1000

// Get returns a key, or nil if it does not exist.
func (kv KV) Get(key string) (*KeyValue, error) {
	found, err := kv.host.KVGet(key)
	return found, failed("get", key, err)
}

// Range returns the first keys of a range in order, up to limit and [MaxRead].
func (kv KV) Range(start, end string, limit int) ([]KeyValue, error) {
	found, err := kv.host.KVRange(start, end, clamp(limit), false)
	return found, failed("read from", start, err)
}

// RangeKeys is like [KV.Range], but cheaper: every Value is empty and every Lease is 0.
func (kv KV) RangeKeys(start, end string, limit int) ([]KeyValue, error) {
	found, err := kv.host.KVRange(start, end, clamp(limit), true)
	return found, failed("read from", start, err)
}

// All iterates over a whole range, which it reads in parts. An error ends the iteration.
func (kv KV) All(start, end string) iter.Seq2[KeyValue, error] {
	return func(yield func(KeyValue, error) bool) {
		for from, limit := start, firstRead; ; limit = nextRead(limit) {
			part, err := kv.Range(from, end, limit)
			if err != nil {
				yield(KeyValue{}, err)
				return
			}
			for _, found := range part {
				if !yield(found, nil) {
					return
				}
			}
			if len(part) < limit {
				return
			}
			from = After(part[len(part)-1].Key)
		}
	}
}

// Put writes a key without a lease.
func (kv KV) Put(key string, value []byte) error {
	return kv.PutWithLease(key, value, 0)
}

// PutWithLease writes a key that is attached to a lease. If the lease does not exist, the whole
// call is rejected after it returns.
func (kv KV) PutWithLease(key string, value []byte, lease LeaseID) error {
	return failed("put", key, kv.host.KVPut(key, value, lease))
}

// Delete deletes a key, if it exists.
func (kv KV) Delete(key string) error {
	return failed("delete", key, kv.host.KVDelete(key))
}

// DeleteRange deletes the first limit keys of a range, and returns their number. Each counts as a
// write. If they do not all fit, none is deleted.
func (kv KV) DeleteRange(start, end string, limit int) (int, error) {
	deleted, err := kv.host.KVDeleteRange(start, end, clamp(limit))
	return int(deleted), failed("delete from", start, err)
}

// PrefixEnd returns the end of the range of all keys that start with prefix.
func PrefixEnd(prefix string) string {
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] < 0xff {
			return prefix[:i] + string([]byte{prefix[i] + 1})
		}
	}
	return ""
}

// After returns the first possible key after key, from which a range continues.
func After(key string) string {
	return key + "\x00"
}

// A read costs what it returns, so an iterator starts small in case its loop ends early.
const firstRead = 16

// nextRead stays below MaxRead, so that a part with large values still fits in memory.
func nextRead(previous int) int {
	return min(2*previous, 256)
}

func clamp(n int) uint32 {
	return uint32(min(max(int64(n), 0), math.MaxUint32))
}
