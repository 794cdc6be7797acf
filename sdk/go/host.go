// The interface between the SDK and the server or test host that runs a module.

package instar

// Host is the set of functions that a module imports, as wit/module/2/module.wit defines them.
// The server and package instartest implement it. Modules use [Context] instead.
//
// Every error is a [Refusal].
type Host interface {
	KVGet(key string) (*KeyValue, error)
	KVRange(start, end string, limit uint32, keysOnly bool) ([]KeyValue, error)
	KVPut(key string, value []byte, lease LeaseID) error
	KVDelete(key string) error
	KVDeleteRange(start, end string, limit uint32) (uint32, error)

	StoreGet(key string) (value []byte, found bool)
	StoreScan(start, end string, limit uint32) []Row
	StorePut(key string, value []byte) error
	StoreDelete(key string) error
	StoreDeleteRange(start, end string, limit uint32) (uint32, error)

	LeaseGrant(ttlSeconds uint32) (LeaseID, error)
	LeaseRevoke(id LeaseID) error

	TimerSet(name string, afterMs, everyMs uint64, payload []byte) error
	TimerCancel(name string) error

	Caller() Caller
	WallTimeMs() uint64
	Random(length uint32) []byte
	FuelLeft() uint64
	Log(level Level, message string)
}

// NewEnv returns the argument of Init. It is for test hosts.
func NewEnv(host Host) Env {
	return Env{host}
}

// NewContext returns the context of one call. It is for test hosts.
func NewContext(host Host, moment Moment) *Context {
	return &Context{Env{host}, "", moment, KV{host}, Store{host}, Leases{host}, Timers{host}}
}
