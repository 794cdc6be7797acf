// Package instar is the SDK for Instar modules in Go.
//
// A module is a main package that passes a [Module] to [Register] in an init function.
// `instarctl module build` compiles it to WebAssembly, and package instartest runs it natively in
// tests.
//
// The server runs package initialisation and [Module.Init] once. Every call starts from the memory
// that they left, so a change to a package variable is lost when the call returns. Keep state in
// [KV] or [Store].
package instar

import (
	"errors"
	"strings"
)

// Module describes a module and its hooks. Only Name and Version are required.
//
// A hook rejects a request by returning an error, which discards the hook's writes: see [Reject].
// A panic is a module failure.
type Module struct {
	// Name is the name under which the module is activated and called.
	Name string
	// Version is a semantic version.
	Version string

	// Init validates the operator's configuration, which is empty if there is none, and prepares
	// what later calls share. After an error the configuration does not take effect. A module
	// without Init accepts no configuration.
	Init func(env Env, config []byte) error

	// Procedures are called by clients. The writes of a call form one revision, and a [Wait] makes
	// its client wait. A key such as "push/*" takes a path: see [Context.Path].
	Procedures map[string]Procedure

	// Queries are read-only procedures, which run on one member and without a log entry.
	Queries map[string]Query

	// Admit inspects a request's operations under the module's prefixes before any is applied. It
	// may reject the request, or admit it with warnings for the operator. It cannot write.
	Admit func(c *Context, operations []Operation) (warnings []string, err error)

	// React receives an entry's changes under the module's prefixes. Its writes join the same
	// revision, and must not change a key that the entry wrote. It cannot reject: an error is a
	// module failure, to which the operator's failure policy applies. Many changes come in several
	// calls.
	React func(c *Context, events []Event) error

	// OnTimer handles a timer that is due. The timer has fired even if it returns an error.
	OnTimer func(c *Context, name string, payload []byte) error

	// OnActivate runs once after a new version is activated, for example to migrate rows. It is
	// called in steps, each with the cursor that the previous one has returned, until that is empty.
	// Each step is a log entry like a timer's, and calls are served between them. An error ends them.
	OnActivate func(c *Context, cursor string) (next string, err error)

	// Memory is the module's --memory setting in bytes, if that is not [DefaultMemory]. Garbage is
	// collected only when a call comes close to this size.
	Memory int64
}

// DefaultMemory is the memory of a module unless the operator sets another size.
const DefaultMemory = 64 << 20

// AnyName is the key in Procedures or Queries for every name that has no entry of its own.
// Context.Procedure has the name that the client used.
const AnyName = "*"

// Procedure handles a call and returns the response. [JSON] makes one from a typed function.
type Procedure func(c *Context, argument []byte) ([]byte, error)

// Query computes one page of a result. The cursor is empty for the first page. It comes from the
// client, so treat it as input. [JSONQuery] and [JSONPages] make a Query from a typed function.
type Query func(c *Context, argument []byte, cursor string) (Page, error)

// Page is one part of a query's result.
type Page struct {
	Body []byte
	// Next is the cursor for the next page, of at most 64 KiB. It is empty after the last page.
	Next string
}

// OperationKind says what an [Operation] does.
type OperationKind uint8

// The kinds of operation.
const (
	Put OperationKind = iota
	Delete
	DeleteRange
)

// Operation is a write that a client requests. For a transaction, Admit receives the operations of
// both branches.
type Operation struct {
	Kind OperationKind
	Key  string
	// Value and Lease belong to a Put.
	Value []byte
	Lease LeaseID
	// End is the exclusive end of a DeleteRange, or empty for every key from Key on. The range may
	// extend beyond the granted prefixes.
	End string
}

// Event is a change to one key.
type Event struct {
	Key string
	// Current is nil if the key was deleted.
	Current *KeyValue
	// Previous is nil if the key did not exist.
	Previous *KeyValue
}

var registered *Module

// Register makes m the module of this program. Call it from an init function, because the server
// never runs main.
func Register(m Module) {
	if registered != nil {
		panic("instar.Register was called twice: a program has one module")
	}
	registered = &m
}

// RunInit runs Init as the server does. Like the other Run methods, it is for test hosts.
func (m *Module) RunInit(env Env, config []byte) error {
	if m.Init != nil {
		return m.Init(env, config)
	}
	if len(config) > 0 {
		return errors.New("this module takes no configuration")
	}
	return nil
}

// RunProcedure runs one of Procedures.
func (m *Module) RunProcedure(c *Context, name string, argument []byte) ([]byte, error) {
	c.Procedure = name
	if procedure, found := lookUp(m.Procedures, name); found {
		return procedure(c, argument)
	}
	if m.Queries[name] != nil {
		return nil, Reject(Unimplemented, "%q is a query: use `module query`", name)
	}
	return nil, Reject(Unimplemented, "there is no procedure %q", name)
}

// RunQuery runs one of Queries for one page.
func (m *Module) RunQuery(c *Context, name string, argument []byte, cursor string) (Page, error) {
	if name == describeQuery {
		return m.describe()
	}
	c.Procedure = name
	if query, found := lookUp(m.Queries, name); found {
		return query(c, argument, cursor)
	}
	if m.Procedures[name] != nil {
		return Page{}, Reject(Unimplemented, "%q is not a query: use `module call`", name)
	}
	return Page{}, Reject(Unimplemented, "there is no query %q", name)
}

func lookUp[H any](handlers map[string]H, name string) (handler H, found bool) {
	if handler, found = handlers[name]; found {
		return handler, true
	}
	if first, _, hasPath := strings.Cut(name, "/"); hasPath {
		if handler, found = handlers[first+"/*"]; found {
			return handler, true
		}
	}
	handler, found = handlers[AnyName]
	return handler, found
}

// RunTimer runs OnTimer, or a step of OnActivate.
func (m *Module) RunTimer(c *Context, name string, payload []byte) error {
	if name == ActivationTimer && m.OnActivate != nil {
		return m.activate(c, string(payload))
	}
	if m.OnTimer == nil {
		return Reject(Unimplemented, "timer %q fired, but the module has no OnTimer", name)
	}
	return m.OnTimer(c, name, payload)
}
