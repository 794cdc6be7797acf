// The functions that a module imports, for one run of a hook.

package instartest

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"instar"
)

// The server's limits for one call.
const (
	maxWrites     = 10_000
	maxWriteBytes = 8 << 20
	maxLeases     = 100
	maxTimerBytes = 4 << 10
	minInterval   = 10 * time.Millisecond
	maxRandom     = 64 << 10
	maxLogLines   = 16
)

type hook int

const (
	hookInit hook = iota
	// hookCall is a procedure or a timer.
	hookCall
	hookQuery
	hookAdmit
	hookReact
)

// call implements instar.Host on a copy of the state.
type call struct {
	state
	host    *Host
	hook    hook
	caller  instar.Caller
	random  *rand.ChaCha8
	changes changes
	revoked []instar.LeaseID
	logs    []string

	// These count towards the limits. Timers count as rows.
	writtenRows  map[row]bool
	writtenBytes int
	leaseChanges int
}

type row struct {
	isTimer bool
	key     string
}

func (h *Host) newCall(kind hook, caller instar.Caller) *call {
	var seed [32]byte
	if kind != hookInit {
		binary.LittleEndian.PutUint64(seed[:], h.moment.Index)
		seed[8] = byte(kind)
	}
	return &call{
		state:       h.clone(),
		host:        h,
		hook:        kind,
		caller:      caller,
		random:      rand.NewChaCha8(seed),
		changes:     changes{},
		writtenRows: map[row]bool{},
	}
}

func (c *call) isReadOnly() bool {
	return c.hook != hookCall && c.hook != hookReact
}

// reserve counts writes to these keys, with values of this total size, if they all fit.
func reserve[K comparable, V any](c *call, written map[K]V, size int, keys ...K) error {
	if c.isReadOnly() {
		return instar.ErrReadOnly
	}
	count := len(written)
	for _, key := range keys {
		if _, again := written[key]; !again {
			count++
		}
	}
	if count > maxWrites || c.writtenBytes+size > maxWriteBytes {
		return instar.ErrTooMuch
	}
	c.writtenBytes += size
	return nil
}

func (c *call) reserveRows(size int, rows ...row) error {
	if err := reserve(c, c.writtenRows, size, rows...); err != nil {
		return err
	}
	for _, written := range rows {
		c.writtenRows[written] = true
	}
	return nil
}

func (c *call) checkKey(key string) error {
	if key == "" {
		return instar.ErrNoKey
	}
	if !c.host.isGranted(key) {
		return instar.ErrNotGranted
	}
	return nil
}

func (c *call) checkRange(start, end string) error {
	for _, prefix := range c.host.grants {
		last := instar.PrefixEnd(prefix)
		if strings.HasPrefix(start, prefix) && (last == "" || end != "" && end <= last) {
			return nil
		}
	}
	return instar.ErrNotGranted
}

func (c *call) KVGet(key string) (*instar.KeyValue, error) {
	if err := c.checkKey(key); err != nil {
		return nil, err
	}
	if found, ok := c.keys[key]; ok {
		return copyOf(found), nil
	}
	return nil, nil
}

func (c *call) KVRange(start, end string, limit uint32, keysOnly bool) ([]instar.KeyValue, error) {
	if err := c.checkRange(start, end); err != nil {
		return nil, err
	}
	all := []instar.KeyValue{}
	for _, key := range firstKeys(c.keys, start, end, min(limit, instar.MaxRead)) {
		found := copyOf(c.keys[key])
		if keysOnly {
			found.Value, found.Lease = nil, 0
		}
		all = append(all, *found)
	}
	return all, nil
}

func (c *call) KVPut(key string, value []byte, lease instar.LeaseID) error {
	if err := c.checkKey(key); err != nil {
		return err
	}
	if err := reserve(c, c.changes, len(key)+len(value), key); err != nil {
		return err
	}
	put := copyOf(instar.KeyValue{Key: key, Value: value, Lease: lease})
	c.keys[key], c.changes[key] = *put, put
	return nil
}

func (c *call) KVDelete(key string) error {
	if err := c.checkKey(key); err != nil {
		return err
	}
	_, err := c.deleteKeys(key)
	return err
}

func (c *call) KVDeleteRange(start, end string, limit uint32) (uint32, error) {
	if err := c.checkRange(start, end); err != nil {
		return 0, err
	}
	return c.deleteKeys(firstKeys(c.keys, start, end, limit)...)
}

func (c *call) deleteKeys(keys ...string) (uint32, error) {
	if err := reserve(c, c.changes, len(strings.Join(keys, "")), keys...); err != nil {
		return 0, err
	}
	for _, key := range keys {
		delete(c.keys, key)
		c.changes[key] = nil
	}
	return uint32(len(keys)), nil
}

func (c *call) StoreGet(key string) ([]byte, bool) {
	value, found := c.rows[key]
	return bytes.Clone(value), found
}

func (c *call) StoreScan(start, end string, limit uint32) []instar.Row {
	rows := []instar.Row{}
	for _, key := range firstKeys(c.rows, start, end, min(limit, instar.MaxRead)) {
		rows = append(rows, instar.Row{Key: key, Value: bytes.Clone(c.rows[key])})
	}
	return rows
}

func (c *call) StorePut(key string, value []byte) error {
	if err := c.reserveRows(len(key)+len(value), row{key: key}); err != nil {
		return err
	}
	c.rows[key] = bytes.Clone(value)
	return nil
}

func (c *call) StoreDelete(key string) error {
	_, err := c.deleteRows(key)
	return err
}

func (c *call) StoreDeleteRange(start, end string, limit uint32) (uint32, error) {
	return c.deleteRows(firstKeys(c.rows, start, end, limit)...)
}

func (c *call) deleteRows(keys ...string) (uint32, error) {
	var rows []row
	for _, key := range keys {
		rows = append(rows, row{key: key})
	}
	if err := c.reserveRows(len(strings.Join(keys, "")), rows...); err != nil {
		return 0, err
	}
	for _, key := range keys {
		delete(c.rows, key)
	}
	return uint32(len(keys)), nil
}

func (c *call) LeaseGrant(ttlSeconds uint32) (instar.LeaseID, error) {
	if c.isReadOnly() {
		return 0, instar.ErrReadOnly
	}
	if c.leaseChanges == maxLeases {
		return 0, instar.ErrTooMuch
	}
	c.leaseChanges++
	return c.grant(c.host.moment.Time + time.Duration(max(ttlSeconds, 1))*time.Second), nil
}

func (c *call) LeaseRevoke(id instar.LeaseID) error {
	if c.hook != hookCall {
		return instar.ErrReadOnly
	}
	if _, exists := c.leases[id]; !exists || slices.Contains(c.revoked, id) {
		return instar.ErrNoLease
	}
	for key := range c.deletionsOf(id) {
		if !c.host.isGranted(key) {
			return instar.ErrNotGranted
		}
	}
	if c.leaseChanges == maxLeases {
		return instar.ErrTooMuch
	}
	c.leaseChanges++
	c.revoked = append(c.revoked, id)
	return nil
}

func (c *call) TimerSet(name string, afterMs, everyMs uint64, payload []byte) error {
	if !c.isReadOnly() && max(len(name), len(payload)) > maxTimerBytes {
		return instar.ErrTooMuch
	}
	if err := c.reserveRows(len(name)+len(payload), row{true, name}); err != nil {
		return err
	}
	set := timer{due: c.host.moment.Time + duration(afterMs), payload: string(payload)}
	if everyMs > 0 {
		set.every = max(duration(everyMs), minInterval)
	}
	c.timers[name] = set
	return nil
}

// duration limits a time to 73 years, so that sums do not overflow.
func duration(ms uint64) time.Duration {
	return time.Duration(min(ms, uint64(never/4/time.Millisecond))) * time.Millisecond
}

func (c *call) TimerCancel(name string) error {
	if err := c.reserveRows(len(name), row{true, name}); err != nil {
		return err
	}
	delete(c.timers, name)
	return nil
}

func (c *call) Caller() instar.Caller {
	caller := c.caller
	caller.Roles = slices.Sorted(slices.Values(caller.Roles))
	return caller
}

func (c *call) WallTimeMs() uint64 {
	return uint64(Start.Add(c.host.moment.Time - startTime).UnixMilli())
}

func (c *call) Random(length uint32) []byte {
	random := make([]byte, min(length, maxRandom))
	// ChaCha8 always fills the buffer.
	_, _ = c.random.Read(random)
	return random
}

func (c *call) FuelLeft() uint64 {
	return c.host.Fuel
}

func (c *call) Log(_ instar.Level, message string) {
	if len(c.logs) < maxLogLines {
		c.logs = append(c.logs, message)
	}
}
