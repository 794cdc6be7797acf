// The module tests/modules/probe in Go, with the same name, steps and results. The header of that
// crate describes them.
package main

import (
	"bytes"
	"encoding/json"
	"strings"

	"instar"
)

var module = instar.Module{
	Name:       "probe",
	Version:    "0.1.0",
	Init:       configure,
	Procedures: map[string]instar.Procedure{instar.AnyName: call},
	Queries:    map[string]instar.Query{instar.AnyName: query},
	Admit:      admit,
	React:      react,
	OnTimer:    onTimer,
}

func init() {
	instar.Register(module)
	instar.Prepare[scripts]()
	instar.Prepare[object]()
}

func main() {}

// object is encoded with its keys in order, as the Rust module does.
type object = map[string]any

var config struct {
	text        string
	initResults []any
	heapCounter *uint64
	settings    settings
}

type settings struct {
	Init     []step   `json:"init"`
	Admit    []step   `json:"admit"`
	React    []step   `json:"react"`
	Warnings []string `json:"warnings"`
	Record   *string  `json:"record"`
}

// scripts are the scripts in a value.
type scripts struct {
	Admit   []step `json:"admit"`
	React   []step `json:"react"`
	Deleted []step `json:"deleted"`
}

func scriptsOf(value []byte) (found scripts, err error) {
	text, isScript := bytes.CutPrefix(value, []byte("steps:"))
	switch {
	case bytes.HasPrefix(value, []byte("steps:[")):
		err = parse(text, &found.Admit)
		found.React = found.Admit
	case isScript:
		err = parse(text, &found)
	}
	return found, err
}

func parse(text []byte, into any) error {
	if err := instar.ParseConfig(text, into); err != nil {
		return instar.Reject(instar.InvalidArgument, "%v", err)
	}
	return nil
}

func encode(value any) []byte {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		panic(err)
	}
	return bytes.TrimSuffix(text.Bytes(), []byte("\n"))
}

func configure(env instar.Env, text []byte) error {
	// A native test runs Init again in the same memory.
	config.settings = settings{}
	if err := instar.ParseConfig(text, &config.settings); err != nil {
		return err
	}
	// A step that needs more than an Env fails the module, as it does in Rust.
	s := newScript(&instar.Context{Env: env}, func() any { return nil })
	err := s.run(config.settings.Init)
	config.text, config.initResults, config.heapCounter = string(text), s.results, new(uint64)
	return err
}

func call(c *instar.Context, argument []byte) ([]byte, error) {
	page, err := query(c, argument, "")
	return page.Body, err
}

func query(c *instar.Context, argument []byte, cursor string) (instar.Page, error) {
	if !strings.HasPrefix(c.Procedure, "run") {
		const message = "there is no procedure %q"
		return instar.Page{}, instar.Reject(instar.Unimplemented, message, c.Procedure)
	}
	var steps []step
	if err := parse(argument, &steps); err != nil {
		return instar.Page{}, err
	}
	if steps == nil {
		return instar.Page{}, instar.Reject(instar.InvalidArgument, "expected a list of steps")
	}
	s := newScript(c, func() any { return cursor })
	s.cursor = cursor
	if err := s.run(steps); err != nil {
		return instar.Page{}, err
	}
	return instar.Page{Body: encode(s.results), Next: s.next}, nil
}

func admit(c *instar.Context, operations []instar.Operation) ([]string, error) {
	s := newScript(c, func() any { return describeAll(operations, describeOperation) })
	s.warnings = append(s.warnings, config.settings.Warnings...)
	if err := s.run(config.settings.Admit); err != nil {
		return nil, err
	}
	for _, operation := range operations {
		found, err := scriptsOf(operation.Value)
		if err == nil {
			err = s.run(found.Admit)
		}
		if err != nil {
			return nil, err
		}
	}
	return s.warnings, nil
}

func react(c *instar.Context, events []instar.Event) error {
	s := newScript(c, func() any { return describeAll(events, describeEvent) })
	if err := s.run(config.settings.React); err != nil {
		return err
	}
	for _, event := range events {
		steps, err := stepsOf(event)
		if err == nil {
			err = s.run(steps)
		}
		if err != nil {
			return err
		}
	}
	if row := config.settings.Record; row != nil {
		record := object{"events": s.input(), "results": s.results}
		return c.Store.Put(s.expand(*row), encode(record))
	}
	return nil
}

func stepsOf(event instar.Event) ([]step, error) {
	if event.Current != nil {
		found, err := scriptsOf(event.Current.Value)
		return found.React, err
	}
	if event.Previous != nil {
		found, err := scriptsOf(event.Previous.Value)
		return found.Deleted, err
	}
	return nil, nil
}

func onTimer(c *instar.Context, name string, payload []byte) error {
	var steps []step
	if err := parse(payload, &steps); err != nil {
		return err
	}
	return newScript(c, func() any { return name }).run(steps)
}

func describeAll[T any](items []T, describe func(*T) any) []any {
	described := make([]any, len(items))
	for i := range items {
		described[i] = describe(&items[i])
	}
	return described
}

func describeOperation(o *instar.Operation) any {
	switch o.Kind {
	case instar.Put:
		return object{"put": o.Key, "value": string(o.Value), "lease": int64(o.Lease)}
	case instar.DeleteRange:
		return object{"delete": o.Key, "range_end": o.End}
	}
	return object{"delete": o.Key, "range_end": nil}
}

func describeEvent(e *instar.Event) any {
	return object{
		"key": e.Key, "current": describeKey(e.Current), "previous": describeKey(e.Previous),
	}
}

func describeKey(kv *instar.KeyValue) any {
	if kv == nil {
		return nil
	}
	return object{
		"key":             kv.Key,
		"value":           string(kv.Value),
		"create_revision": kv.CreateRevision,
		"mod_revision":    kv.ModRevision,
		"version":         kv.Version,
		"lease":           int64(kv.Lease),
	}
}

func describeCaller(caller instar.Caller) any {
	switch caller.Kind {
	case instar.User:
		return object{"user": object{"name": caller.Name, "roles": caller.Roles}}
	case instar.LeaseExpiry:
		return "lease_expiry"
	case instar.Timer:
		return object{"timer": caller.Name}
	}
	return "anonymous"
}
