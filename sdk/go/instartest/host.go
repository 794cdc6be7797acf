// Package instartest runs a module natively, against an in-memory host with the server's rules.
//
// On a cluster every call starts from the same memory, but in a test a package variable keeps its
// value. The host therefore runs each hook twice, and fails the test if the two runs differ. Fuel
// and memory are not limited.
package instartest

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"instar"
)

// Host is a single-member cluster with one module. Its methods act as a client. Every error that
// they return for a request is a *[instar.Rejection].
type Host struct {
	// Caller is the client that sends the next requests. It is anonymous at first.
	Caller instar.Caller
	// Fuel is what FuelLeft returns to the module.
	Fuel uint64
	// Logs has the lines that the module has logged.
	Logs []string
	// Warnings has the warnings that Admit has returned.
	Warnings []string

	t          testing.TB
	module     instar.Module
	grants     []string
	configured bool
	moment     instar.Moment
	state
}

// Start is the wall-clock time of a new host.
var Start = time.Date(2030, time.January, 1, 0, 0, 0, 0, time.UTC)

// startTime is the replicated time of a new host. It is not 0, as on a cluster.
const startTime = 1000 * time.Second

// New returns a host on which the module is active and is granted these prefixes. Unless
// [Host.Configure] is called first, the module gets an empty configuration.
func New(t testing.TB, module instar.Module, grants ...string) *Host {
	return &Host{
		Fuel:   2_000_000_000,
		t:      t,
		module: module,
		grants: grants,
		moment: instar.Moment{Time: startTime, Revision: 1},
		state: state{
			keys:   map[string]instar.KeyValue{},
			rows:   map[string][]byte{},
			leases: map[instar.LeaseID]time.Duration{},
			timers: map[string]timer{},
		},
	}
}

// Configure runs Init with this configuration, and returns its error.
func (h *Host) Configure(config string) error {
	run := h.newCall(hookInit, instar.Caller{})
	err := h.module.RunInit(instar.NewEnv(run), []byte(config))
	h.Logs = append(h.Logs, run.logs...)
	h.configured = h.configured || err == nil
	return err
}

// Call calls a procedure. A rejected call changes nothing.
func (h *Host) Call(procedure, argument string) (string, error) {
	h.t.Helper()
	h.moment.Index++
	body, run, err := execute(h, hookCall, h.Caller, func(c *instar.Context) (string, error) {
		body, err := h.module.RunProcedure(c, procedure, []byte(argument))
		return string(body), err
	})
	if err == nil {
		err = h.transact(run)
	}
	if err != nil {
		return "", err
	}
	return body, nil
}

// maxPages ends a query whose cursor never becomes empty.
const maxPages = 10_000

// Query runs a query, and returns the bodies of all its pages.
func (h *Host) Query(query, argument string) ([]string, error) {
	h.t.Helper()
	var bodies []string
	for cursor := ""; len(bodies) < maxPages; {
		next := func(c *instar.Context) (instar.Page, error) {
			return h.module.RunQuery(c, query, []byte(argument), cursor)
		}
		page, _, err := execute(h, hookQuery, h.Caller, next)
		if err != nil {
			return nil, err
		}
		bodies = append(bodies, string(page.Body))
		if cursor = page.Next; cursor == "" {
			return bodies, nil
		}
	}
	h.t.Fatalf("query %q has not ended after %d pages", query, maxPages)
	return nil, nil
}

// Put writes a key, which runs Admit and React if the key is granted.
func (h *Host) Put(key, value string) error {
	h.t.Helper()
	return h.Txn(instar.Operation{Kind: instar.Put, Key: key, Value: []byte(value)})
}

// Delete deletes a key, which runs Admit and React if the key is granted.
func (h *Host) Delete(key string) error {
	h.t.Helper()
	return h.Txn(instar.Operation{Kind: instar.Delete, Key: key})
}

// Txn applies the operations, and the writes of React, in one revision. If React fails, the request
// is rejected, as under the default failure policy.
func (h *Host) Txn(operations ...instar.Operation) error {
	h.t.Helper()
	h.moment.Index++
	if err := h.admit(operations); err != nil {
		return err
	}
	request := h.newCall(hookCall, h.Caller)
	request.changes = h.changesOf(operations)
	return h.transact(request)
}

// Grant grants a lease, which expires during [Host.Advance].
func (h *Host) Grant(ttl time.Duration) instar.LeaseID {
	h.moment.Index++
	return h.grant(h.moment.Time + ttl)
}

// Revoke revokes a lease. Admit sees each of its keys as a DeleteRange with only that key.
func (h *Host) Revoke(lease instar.LeaseID) error {
	h.t.Helper()
	h.moment.Index++
	if err := h.checkLease(lease); err != nil {
		return err
	}
	keys := slices.DeleteFunc(slices.Sorted(maps.Keys(h.deletionsOf(lease))), func(key string) bool {
		return !h.isGranted(key)
	})
	for _, page := range revocationPages(keys) {
		if err := h.admit(page); err != nil {
			return err
		}
	}
	h.endLease(lease, h.Caller)
	return nil
}

// Advance lets time pass. Timers fire and leases expire in order, each at its own time. The test
// fails if OnTimer or React returns an error.
func (h *Host) Advance(d time.Duration) {
	h.t.Helper()
	end := h.moment.Time + max(d, 0)
	for {
		name, timerDue := earliest(h.timers, func(t timer) time.Duration { return t.due })
		lease, leaseDue := earliest(h.leases, func(due time.Duration) time.Duration { return due })
		if min(timerDue, leaseDue) > end {
			h.moment.Time = end
			return
		}
		h.moment.Index++
		h.moment.Time = max(h.moment.Time, min(timerDue, leaseDue))
		if timerDue <= leaseDue {
			h.fire(name)
		} else {
			h.endLease(lease, instar.Caller{Kind: instar.LeaseExpiry})
		}
	}
}

// Activate runs all steps of OnActivate, as after the activation of a new version. Other timers that
// are due fire too.
func (h *Host) Activate() {
	h.t.Helper()
	h.timers[instar.ActivationTimer] = timer{due: h.moment.Time}
	h.Advance(0)
}

// Deploy replaces the module with another version, and runs that version's Init and OnActivate. Keys,
// rows, leases and timers stay. If Init rejects the configuration, the version does not change.
func (h *Host) Deploy(module instar.Module, config string) error {
	h.t.Helper()
	previous := h.module
	h.module = module
	if err := h.Configure(config); err != nil {
		h.module = previous
		return err
	}
	if module.OnActivate != nil {
		h.Activate()
	}
	return nil
}

// SetRow writes a private row, as an earlier version may have left it. No hook runs.
func (h *Host) SetRow(key, value string) {
	h.rows[key] = []byte(value)
}

// Get returns a key, or nil if it does not exist.
func (h *Host) Get(key string) *instar.KeyValue {
	if found, ok := h.keys[key]; ok {
		return copyOf(found)
	}
	return nil
}

// Keys returns all keys with their values.
func (h *Host) Keys() map[string]string {
	values := map[string]string{}
	for key, found := range h.keys {
		values[key] = string(found.Value)
	}
	return values
}

// Rows returns all of the module's private rows.
func (h *Host) Rows() map[string]string {
	values := map[string]string{}
	for key, value := range h.rows {
		values[key] = string(value)
	}
	return values
}

// Timers returns the names of the timers that are set, in order.
func (h *Host) Timers() []string {
	return slices.Sorted(maps.Keys(h.timers))
}

// Revision returns the current revision.
func (h *Host) Revision() uint64 {
	return h.moment.Revision
}

// execute runs a hook twice on the same state, and returns the result of one run.
func execute[R any](
	h *Host, kind hook, caller instar.Caller, body func(*instar.Context) (R, error),
) (R, *call, error) {
	h.t.Helper()
	if !h.configured {
		if err := h.Configure(""); err != nil {
			h.t.Fatalf("Init rejects an empty configuration, so call Configure first: %v", err)
		}
	}
	once := func() (R, *call, error) {
		run := h.newCall(kind, caller)
		result, err := body(instar.NewContext(run, h.moment))
		if err != nil {
			return *new(R), run, instar.AsRejection(err)
		}
		return result, run, nil
	}
	result, run, err := once()
	result2, run2, err2 := once()
	if !reflect.DeepEqual([]any{result, err, run.state}, []any{result2, err2, run2.state}) {
		h.t.Fatalf("two runs of the same call differ in their results (%v, %v and %v, %v) or "+
			"writes: keep state in KV or Store and not in package variables, take time and random "+
			"numbers from the Context, and do not depend on map order", result, err, result2, err2)
	}
	h.Logs = append(h.Logs, run.logs...)
	return result, run, err
}

func (h *Host) admit(operations []instar.Operation) error {
	h.t.Helper()
	visible := slices.DeleteFunc(slices.Clone(operations), func(operation instar.Operation) bool {
		return !h.touchesGrant(operation)
	})
	if h.module.Admit == nil || len(visible) == 0 {
		return nil
	}
	warnings, _, err := execute(h, hookAdmit, h.Caller, func(c *instar.Context) ([]string, error) {
		return h.module.Admit(c, slices.Clone(visible))
	})
	h.Warnings = append(h.Warnings, warnings...)
	return err
}

// react runs React on the granted changes, page by page, and returns all its writes. Each run sees
// the earlier pages, and its writes for them.
func (h *Host) react(changes changes, caller instar.Caller) (*call, error) {
	h.t.Helper()
	all := h.newCall(hookReact, caller)
	if h.module.React == nil {
		return all, nil
	}
	events := slices.DeleteFunc(h.events(changes), func(e instar.Event) bool {
		return !h.isGranted(e.Key)
	})
	isChanged := map[string]bool{}
	for _, event := range events {
		isChanged[event.Key] = true
	}
	defer func(before state) { h.state = before }(h.state)
	for _, page := range eventPages(events) {
		run, err := h.reactToPage(page, caller)
		if err != nil {
			return nil, instar.Reject(instar.Internal, "React failed: %v", err)
		}
		for key, put := range run.changes {
			if isChanged[key] {
				run.set(key, h.Get(key))
			} else {
				all.changes[key] = put
			}
		}
		for _, event := range page {
			run.set(event.Key, event.Current)
		}
		h.state, all.state = run.state, run.state
	}
	return all, nil
}

func (h *Host) reactToPage(page []instar.Event, caller instar.Caller) (*call, error) {
	h.t.Helper()
	_, run, err := execute(h, hookReact, caller, func(c *instar.Context) (struct{}, error) {
		return struct{}{}, h.module.React(c, copyOfEvents(page))
	})
	for _, event := range page {
		if put, isWritten := run.changes[event.Key]; isWritten && !isSame(put, event.Current) && err == nil {
			err = fmt.Errorf("it wrote %q, which the entry writes too", event.Key)
		}
	}
	return run, err
}

func (h *Host) fire(name string) {
	h.t.Helper()
	fired := h.timers[name]
	delete(h.timers, name)
	if fired.every > 0 {
		h.timers[name] = timer{fired.due + fired.every, fired.every, fired.payload}
	}
	caller := instar.Caller{Kind: instar.Timer, Name: h.module.Name}
	_, run, err := execute(h, hookCall, caller, func(c *instar.Context) (struct{}, error) {
		return struct{}{}, h.module.RunTimer(c, name, []byte(fired.payload))
	})
	if err == nil {
		err = h.transact(run)
	}
	if err != nil {
		h.t.Errorf("timer %q: %v", name, err)
	}
}

// endLease deletes a lease's keys in one revision. The writes of React follow in the next.
func (h *Host) endLease(lease instar.LeaseID, caller instar.Caller) {
	h.t.Helper()
	deletions := h.deletionsOf(lease)
	run, err := h.react(deletions, caller)
	delete(h.leases, lease)
	h.apply(deletions)
	if err == nil {
		delete(run.leases, lease)
		maps.DeleteFunc(run.changes, func(_ string, put *instar.KeyValue) bool {
			return put != nil && put.Lease == lease
		})
		err = h.commit(run)
	}
	if err != nil {
		h.t.Errorf("end of lease %d: %v", lease, err)
	}
}

// transact applies the effects of a request, a procedure or a timer, and the reaction to its keys.
func (h *Host) transact(run *call) error {
	h.t.Helper()
	if err := run.checkLeases(run.changes); err != nil {
		return err
	}
	// React sees everything but the keys.
	before := h.state
	h.state = run.state
	h.keys = before.keys
	reaction, err := h.react(run.changes, run.caller)
	if err == nil {
		maps.Copy(run.changes, reaction.changes)
		reaction.changes = run.changes
		err = h.commit(reaction)
	}
	if err != nil {
		h.state = before
		return err
	}
	for _, lease := range run.revoked {
		h.endLease(lease, run.caller)
	}
	return nil
}

// commit makes the effects of a hook permanent.
func (h *Host) commit(run *call) error {
	if err := run.checkLeases(run.changes); err != nil {
		return err
	}
	h.rows, h.leases, h.timers, h.lastLease = run.rows, run.leases, run.timers, run.lastLease
	h.apply(run.changes)
	return nil
}

// apply writes the changes as one revision, unless they change nothing.
func (h *Host) apply(changes changes) {
	events := h.events(changes)
	for _, event := range events {
		h.set(event.Key, event.Current)
	}
	if len(events) > 0 {
		h.moment.Revision++
	}
}

// events returns what the changes would do in the next revision, in the order of their keys.
func (h *Host) events(changes changes) []instar.Event {
	var events []instar.Event
	revision := h.moment.Revision + 1
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		event := instar.Event{Key: key, Previous: h.Get(key)}
		if put := changes[key]; put != nil {
			current := copyOf(*put)
			current.CreateRevision, current.ModRevision, current.Version = revision, revision, 1
			if previous := event.Previous; previous != nil {
				current.CreateRevision = previous.CreateRevision
				current.Version = previous.Version + 1
			}
			event.Current = current
		}
		if event.Current != nil || event.Previous != nil {
			events = append(events, event)
		}
	}
	return events
}

func (h *Host) isGranted(key string) bool {
	return slices.ContainsFunc(h.grants, func(prefix string) bool {
		return strings.HasPrefix(key, prefix)
	})
}

func (h *Host) touchesGrant(operation instar.Operation) bool {
	if operation.Kind != instar.DeleteRange {
		return h.isGranted(operation.Key)
	}
	return slices.ContainsFunc(h.grants, func(prefix string) bool {
		first := max(prefix, operation.Key)
		return strings.HasPrefix(first, prefix) && inRange(first, operation.Key, operation.End)
	})
}
