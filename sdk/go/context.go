// What a hook knows about its call: caller, time, random numbers, fuel and the log.

package instar

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Context is the first argument of every hook except Init. It is valid until the hook returns.
type Context struct {
	Env
	// Procedure is the name of the procedure or query. It is empty in other hooks.
	Procedure string

	Moment Moment
	KV     KV
	Store  Store
	Leases Leases
	Timers Timers
}

// Path is what follows the first slash of Procedure. Under a mount, operators grant permissions by
// path, so a procedure must act only on the resource that the path names.
func (c *Context) Path() string {
	_, path, _ := strings.Cut(c.Procedure, "/")
	return path
}

// Moment is a call's position in the cluster's history. It is the same on every member.
type Moment struct {
	// Index is the log index. In a query, it is that of the last applied entry.
	Index uint64
	// Time is replicated time, in whole milliseconds since an arbitrary start. It never decreases
	// and does not jump with a member's clock, so use it to measure intervals.
	Time time.Duration
	// Revision is the revision of the state that reads see.
	Revision uint64
}

// CallerKind says on whose behalf an entry is applied.
type CallerKind uint8

// The kinds of caller.
const (
	// Anonymous is a client without a user, which is every client while authentication is off.
	Anonymous CallerKind = iota
	// User is an authenticated client.
	User
	// LeaseExpiry is the server, because leases expired.
	LeaseExpiry
	// Timer is the server, because a timer fired.
	Timer
)

// Caller identifies on whose behalf an entry is applied.
type Caller struct {
	Kind CallerKind
	// Name is the name of the User, or of the module that set the Timer.
	Name string
	// Roles are the User's roles, in alphabetical order.
	Roles []string
}

// HasRole reports whether the caller is a user with this role.
func (c Caller) HasRole(role string) bool {
	return slices.Contains(c.Roles, role)
}

// Caller returns on whose behalf the hook runs.
func (c *Context) Caller() Caller {
	return c.host.Caller()
}

// Now returns the time, in UTC and whole milliseconds, on the clock of the leader that accepted the
// entry. It never decreases. In a query it is the time on the responding member.
func (c *Context) Now() time.Time {
	return time.UnixMilli(int64(c.host.WallTimeMs())).UTC()
}

// Env is the part of [Context] that Init may use too.
type Env struct{ host Host }

// maxRandom is the number of bytes that the server returns at once.
const maxRandom = 64 << 10

// Random returns n pseudorandom bytes, which differ from call to call. They are derived from the
// log entry, so they are NOT SECRET: never use them for keys, passwords or tokens.
func (e Env) Random(n int) []byte {
	bytes := make([]byte, 0, n)
	for len(bytes) < n {
		bytes = append(bytes, e.host.Random(uint32(min(n-len(bytes), maxRandom)))...)
	}
	return bytes
}

// Rand returns a generator that is seeded from [Env.Random]. Use it instead of the top-level
// functions of math/rand: their state is reset with the rest of the memory, so they return the same
// numbers in every call.
func (e Env) Rand() *rand.Rand {
	seed, order := e.host.Random(16), binary.LittleEndian
	return rand.New(rand.NewPCG(order.Uint64(seed), order.Uint64(seed[8:])))
}

// FuelLeft returns the fuel that this call has left. A query can use it to end a page in time.
func (e Env) FuelLeft() uint64 {
	return e.host.FuelLeft()
}

// Level is the severity of a log line.
type Level uint8

// The log levels.
const (
	LevelDebug Level = iota
	LevelInfo
	LevelWarn
	LevelError
)

// Logf writes a line for `instarctl module logs`. A call may log 16 lines of 1 KiB.
func (e Env) Logf(level Level, format string, arguments ...any) {
	e.host.Log(level, fmt.Sprintf(format, arguments...))
}
