// Access to the module's private rows.

package instar

import "iter"

// Store is the module's private table. It is invisible to clients, creates no revisions, and needs
// no grant. It is replicated, is part of backups, and is kept when the module is upgraded.
//
// Ranges are defined as for [KV].
type Store struct{ host Host }

// Row is one entry of the [Store].
type Row struct {
	Key   string
	Value []byte
}

// Get returns the value of a row.
func (s Store) Get(key string) (value []byte, found bool) {
	return s.host.StoreGet(key)
}

// Scan returns the first rows of a range in order, up to limit and [MaxRead].
func (s Store) Scan(start, end string, limit int) []Row {
	return s.host.StoreScan(start, end, clamp(limit))
}

// All iterates over the keys and values of a whole range, which it reads in parts.
func (s Store) All(start, end string) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for from, limit := start, firstRead; ; limit = nextRead(limit) {
			part := s.Scan(from, end, limit)
			for _, row := range part {
				if !yield(row.Key, row.Value) {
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

// Put writes a row.
func (s Store) Put(key string, value []byte) error {
	return failed("put row", key, s.host.StorePut(key, value))
}

// Delete deletes a row, if it exists.
func (s Store) Delete(key string) error {
	return failed("delete row", key, s.host.StoreDelete(key))
}

// DeleteRange deletes the first limit rows of a range, and returns their number. Each counts as a
// write. If they do not all fit, none is deleted.
func (s Store) DeleteRange(start, end string, limit int) (int, error) {
	deleted, err := s.host.StoreDeleteRange(start, end, clamp(limit))
	return int(deleted), failed("delete rows from", start, err)
}
