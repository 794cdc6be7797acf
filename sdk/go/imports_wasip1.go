// The server's functions in the canonical ABI. Each struct has the layout of a WIT type.

package instar

import (
	"structs"
	"unsafe"
)

// server is the Host on a cluster.
type server struct{}

// returned is where imports write their results. It is not on the stack, which can move while the
// server calls allocate.
var returned [8]uint64

func result[T any]() *T {
	return (*T)(unsafe.Pointer(&returned))
}

// outcome is a WIT result whose error is an enum. The error takes the first byte of value.
type outcome[T any] struct {
	_      structs.HostLayout
	failed bool
	value  T
}

// err translates the error with the cases of the interface's enum.
func (o *outcome[T]) err(cases *[4]Refusal) error {
	if !o.failed {
		return nil
	}
	return cases[*(*uint8)(unsafe.Pointer(&o.value))]
}

// status is a WIT result without a value.
type status = outcome[uint8]

var (
	kvRefusals    = &[4]Refusal{ErrNotGranted, ErrTooMuch, ErrReadOnly, ErrNoKey}
	leaseRefusals = &[4]Refusal{ErrNotGranted, ErrTooMuch, ErrReadOnly, ErrNoLease}
	// The interfaces store and timer have the same two cases.
	rowRefusals = &[4]Refusal{ErrTooMuch, ErrReadOnly}
)

type wireKeyValue struct {
	_                                    structs.HostLayout
	key, value                           list
	createRevision, modRevision, version uint64
	lease                                LeaseID
}

func (w *wireKeyValue) lift() KeyValue {
	return KeyValue{
		w.key.text(), w.value.bytes(), w.createRevision, w.modRevision, w.version, w.lease,
	}
}

type optionalKeyValue struct {
	_       structs.HostLayout
	present bool
	value   wireKeyValue
}

func (o *optionalKeyValue) lift() *KeyValue {
	if !o.present {
		return nil
	}
	return new(o.value.lift())
}

// raw passes bytes to an import, which can take a string but not a slice.
func raw(bytes []byte) string {
	return unsafe.String(unsafe.SliceData(bytes), len(bytes))
}

func counted(cases *[4]Refusal) (uint32, error) {
	out := result[outcome[uint32]]()
	if err := out.err(cases); err != nil {
		return 0, err
	}
	return out.value, nil
}

//go:wasmimport instar:module/kv@2.0.0 get
func kvGet(key string, out *[8]uint64)

func (server) KVGet(key string) (*KeyValue, error) {
	kvGet(key, &returned)
	out := result[outcome[optionalKeyValue]]()
	if err := out.err(kvRefusals); err != nil {
		return nil, err
	}
	found := out.value.lift()
	unpin()
	return found, nil
}

//go:wasmimport instar:module/kv@2.0.0 range
func kvRange(start, end string, limit uint32, keysOnly bool, out *[8]uint64)

func (server) KVRange(start, end string, limit uint32, keysOnly bool) ([]KeyValue, error) {
	kvRange(start, end, limit, keysOnly, &returned)
	out := result[outcome[list]]()
	if err := out.err(kvRefusals); err != nil {
		return nil, err
	}
	return liftAll(out.value, (*wireKeyValue).lift), nil
}

// liftAll converts each element of a list, which is all that the server has passed in.
func liftAll[W, T any](l list, lift func(*W) T) []T {
	wire := elements[W](l)
	lifted := make([]T, len(wire))
	for i := range wire {
		lifted[i] = lift(&wire[i])
	}
	unpin()
	return lifted
}

//go:wasmimport instar:module/kv@2.0.0 put
func kvPut(key, value string, lease int64, out *[8]uint64)

func (server) KVPut(key string, value []byte, lease LeaseID) error {
	kvPut(key, raw(value), int64(lease), &returned)
	return result[status]().err(kvRefusals)
}

//go:wasmimport instar:module/kv@2.0.0 delete
func kvDelete(key string, out *[8]uint64)

func (server) KVDelete(key string) error {
	kvDelete(key, &returned)
	return result[status]().err(kvRefusals)
}

//go:wasmimport instar:module/kv@2.0.0 delete-range
func kvDeleteRange(start, end string, limit uint32, out *[8]uint64)

func (server) KVDeleteRange(start, end string, limit uint32) (uint32, error) {
	kvDeleteRange(start, end, limit, &returned)
	return counted(kvRefusals)
}

//go:wasmimport instar:module/store@2.0.0 get
func storeGet(key string, out *[8]uint64)

func (server) StoreGet(key string) ([]byte, bool) {
	storeGet(key, &returned)
	out := result[struct {
		_       structs.HostLayout
		present bool
		value   list
	}]()
	if !out.present {
		return nil, false
	}
	value := out.value.bytes()
	unpin()
	return value, true
}

//go:wasmimport instar:module/store@2.0.0 scan
func storeScan(start, end string, limit uint32, out *[8]uint64)

func (server) StoreScan(start, end string, limit uint32) []Row {
	storeScan(start, end, limit, &returned)
	return liftAll(*result[list](), func(row *[2]list) Row {
		return Row{row[0].text(), row[1].bytes()}
	})
}

//go:wasmimport instar:module/store@2.0.0 put
func storePut(key, value string, out *[8]uint64)

func (server) StorePut(key string, value []byte) error {
	storePut(key, raw(value), &returned)
	return result[status]().err(rowRefusals)
}

//go:wasmimport instar:module/store@2.0.0 delete
func storeDelete(key string, out *[8]uint64)

func (server) StoreDelete(key string) error {
	storeDelete(key, &returned)
	return result[status]().err(rowRefusals)
}

//go:wasmimport instar:module/store@2.0.0 delete-range
func storeDeleteRange(start, end string, limit uint32, out *[8]uint64)

func (server) StoreDeleteRange(start, end string, limit uint32) (uint32, error) {
	storeDeleteRange(start, end, limit, &returned)
	return counted(rowRefusals)
}

//go:wasmimport instar:module/lease@2.0.0 grant
func leaseGrant(ttlSeconds uint32, out *[8]uint64)

func (server) LeaseGrant(ttlSeconds uint32) (LeaseID, error) {
	leaseGrant(ttlSeconds, &returned)
	out := result[outcome[LeaseID]]()
	if err := out.err(leaseRefusals); err != nil {
		return 0, err
	}
	return out.value, nil
}

//go:wasmimport instar:module/lease@2.0.0 revoke
func leaseRevoke(id int64, out *[8]uint64)

func (server) LeaseRevoke(id LeaseID) error {
	leaseRevoke(int64(id), &returned)
	return result[status]().err(leaseRefusals)
}

//go:wasmimport instar:module/timer@2.0.0 set
func timerSet(name string, afterMs, everyMs uint64, payload string, out *[8]uint64)

func (server) TimerSet(name string, afterMs, everyMs uint64, payload []byte) error {
	timerSet(name, afterMs, everyMs, raw(payload), &returned)
	return result[status]().err(rowRefusals)
}

//go:wasmimport instar:module/timer@2.0.0 cancel
func timerCancel(name string, out *[8]uint64)

func (server) TimerCancel(name string) error {
	timerCancel(name, &returned)
	return result[status]().err(rowRefusals)
}

//go:wasmimport instar:module/context@2.0.0 caller
func contextCaller(out *[8]uint64)

func (server) Caller() Caller {
	contextCaller(&returned)
	out := result[struct {
		_           structs.HostLayout
		kind        CallerKind
		name, roles list
	}]()
	caller := Caller{Kind: out.kind}
	if out.kind == User || out.kind == Timer {
		caller.Name = out.name.text()
	}
	if out.kind == User {
		caller.Roles = liftAll(out.roles, (*list).text)
	}
	return caller
}

//go:wasmimport instar:module/context@2.0.0 wall-time-ms
func contextWallTimeMs() uint64

func (server) WallTimeMs() uint64 {
	return contextWallTimeMs()
}

//go:wasmimport instar:module/context@2.0.0 random
func contextRandom(length uint32, out *[8]uint64)

func (server) Random(length uint32) []byte {
	contextRandom(length, &returned)
	bytes := result[list]().bytes()
	unpin()
	return bytes
}

//go:wasmimport instar:module/context@2.0.0 fuel-left
func contextFuelLeft() uint64

func (server) FuelLeft() uint64 {
	return contextFuelLeft()
}

//go:wasmimport instar:module/log@2.0.0 write
func logWrite(level uint32, message string)

func (server) Log(level Level, message string) {
	logWrite(uint32(min(level, LevelError)), validText(message))
}
