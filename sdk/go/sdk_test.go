// Tests of the SDK and of the test host, through small modules.

package instar_test

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"instar"
	"instar/instartest"
)

type context = instar.Context

func expect[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func codeOf(err error) instar.Code {
	if err == nil {
		return 0
	}
	return instar.AsRejection(err).Code
}

// script is a module whose procedure and query run the function that the test has set.
type script struct {
	*instartest.Host
	body func(c *context) error
}

func newScript(t testing.TB, module instar.Module) *script {
	s := &script{}
	run := func(c *context, _ any) (any, error) { return nil, s.body(c) }
	module.Name = "script"
	module.Procedures = map[string]instar.Procedure{"run": instar.JSON(run)}
	module.Queries = map[string]instar.Query{"run": instar.JSONQuery(run)}
	s.Host = instartest.New(t, module, "/a/")
	return s
}

func (s *script) call(body func(c *context) error) error {
	s.body = body
	_, err := s.Call("run", "")
	return err
}

func (s *script) query(body func(c *context) error) error {
	s.body = body
	_, err := s.Query("run", "")
	return err
}

func TestWritesOfACallAreAtomic(t *testing.T) {
	s := newScript(t, instar.Module{})
	write := func(c *context) error {
		return errors.Join(
			c.KV.Put("/a/1", []byte("x")), c.KV.Put("/a/2", nil), c.Store.Put("row", []byte("y")),
			c.Timers.Set("timer", time.Hour, nil),
		)
	}
	err := s.call(func(c *context) error {
		must(t, write(c))
		own, err := c.KV.Get("/a/1")
		must(t, err)
		expect(t, own, &instar.KeyValue{Key: "/a/1", Value: []byte("x")})
		return instar.Reject(instar.Aborted, "no")
	})
	expect(t, err, error(&instar.Rejection{Code: instar.Aborted, Message: "no"}))
	expect(t, len(s.Keys())+len(s.Rows())+len(s.Timers()), 0)

	must(t, s.call(write))
	must(t, s.call(write))
	want := instar.KeyValue{
		Key: "/a/1", Value: []byte("x"), CreateRevision: 2, ModRevision: 3, Version: 2,
	}
	expect(t, s.Get("/a/1"), &want)
	expect(t, s.Rows(), map[string]string{"row": "y"})
}

func TestRefusals(t *testing.T) {
	s := newScript(t, instar.Module{})
	is := func(err error, want instar.Refusal) {
		t.Helper()
		if !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
	must(t, s.call(func(c *context) error {
		is(c.KV.Put("/b", nil), instar.ErrNotGranted)
		is(c.KV.Delete(""), instar.ErrNoKey)
		is(c.KV.Put("/a/large", make([]byte, 8<<20)), instar.ErrTooMuch)
		is(c.Timers.Set("t", 0, make([]byte, 4097)), instar.ErrTooMuch)
		is(c.Leases.Revoke(7), instar.ErrNoLease)
		_, err := c.KV.Range("/a/", "", 1)
		is(err, instar.ErrNotGranted)
		return nil
	}))
	must(t, s.query(func(c *context) error {
		is(c.KV.Put("/a/1", nil), instar.ErrReadOnly)
		is(c.Store.Delete("row"), instar.ErrReadOnly)
		is(c.Timers.Cancel("t"), instar.ErrReadOnly)
		_, err := c.Leases.Grant(time.Second)
		is(err, instar.ErrReadOnly)
		return nil
	}))
	err := s.call(func(c *context) error { return c.KV.Put("/b", nil) })
	expect(t, codeOf(err), instar.PermissionDenied)
	expect(t, err.Error(), `cannot put "/b": outside the module's prefixes (see --grant)`)
	err = s.call(func(c *context) error { return c.KV.PutWithLease("/a/1", nil, 7) })
	expect(t, codeOf(err), instar.NotFound)
}

func TestRangesAndIterators(t *testing.T) {
	const count = instar.MaxRead + 100
	s := newScript(t, instar.Module{})
	must(t, s.call(func(c *context) error {
		for i := range count {
			key := fmt.Sprintf("/a/%04d", i)
			must(t, errors.Join(c.KV.Put(key, []byte("v")), c.Store.Put(key, nil)))
		}
		end, keys, rows := instar.PrefixEnd("/a/"), 0, 0
		for found, err := range c.KV.All("/a/", end) {
			must(t, err)
			expect(t, found.Key, fmt.Sprintf("/a/%04d", keys))
			keys++
		}
		for range c.Store.All("", "") {
			rows++
		}
		expect(t, []int{keys, rows}, []int{count, count})
		first, err := c.KV.RangeKeys("/a/", end, count)
		must(t, err)
		expect(t, []int{len(first), len(first[0].Value)}, []int{instar.MaxRead, 0})
		_, keysErr := c.KV.DeleteRange("/a/", end, count-1)
		_, rowsErr := c.Store.DeleteRange("/a/0001", "", count)
		return errors.Join(keysErr, rowsErr)
	}))
	expect(t, s.Keys(), map[string]string{"/a/1099": "v"})
	expect(t, s.Rows(), map[string]string{"/a/0000": ""})
	expect(t, instar.PrefixEnd("a\x7f\xff"), "a\x80")
	expect(t, instar.PrefixEnd("\xff"), "")
}

func TestTimersFireInOrder(t *testing.T) {
	s := newScript(t, instar.Module{OnTimer: func(c *context, name string, payload []byte) error {
		expect(t, c.Caller(), instar.Caller{Kind: instar.Timer, Name: "script"})
		c.Logf(instar.LevelInfo, "%s%s %v", name, payload, c.Now().Sub(instartest.Start))
		return nil
	}})
	must(t, s.call(func(c *context) error {
		return errors.Join(
			c.Timers.Repeat("tick", time.Second, 2*time.Second, nil),
			c.Timers.Set("once", 2*time.Second-time.Microsecond, []byte("!")),
			c.Timers.Set("cancelled", 0, nil),
			c.Timers.Cancel("cancelled"),
		)
	}))
	s.Advance(4 * time.Second)
	expect(t, s.Logs, []string{"tick 1s", "once! 2s", "tick 3s"})
	expect(t, s.Timers(), []string{"tick"})
}

func TestLeasesExpireAndAreRevoked(t *testing.T) {
	s := newScript(t, instar.Module{React: func(c *context, events []instar.Event) error {
		if c.Caller().Kind != instar.LeaseExpiry {
			return nil
		}
		return c.KV.Put("/a/expired", []byte(events[0].Key))
	}})
	must(t, s.call(func(c *context) error {
		lease, err := c.Leases.Grant(4500 * time.Millisecond)
		return errors.Join(err, c.KV.PutWithLease("/a/1", nil, lease))
	}))
	s.Advance(4999 * time.Millisecond)
	expect(t, s.Keys(), map[string]string{"/a/1": ""})
	s.Advance(time.Millisecond)
	expect(t, s.Keys(), map[string]string{"/a/expired": "/a/1"})
	expect(t, s.Revision(), 4)

	own, foreign := s.Grant(time.Hour), s.Grant(time.Hour)
	must(t, s.Txn(
		instar.Operation{Key: "/a/expired", Lease: own},
		instar.Operation{Key: "/b", Lease: foreign},
	))
	err := s.call(func(c *context) error { return c.Leases.Revoke(foreign) })
	expect(t, codeOf(err), instar.PermissionDenied)
	must(t, s.call(func(c *context) error { return c.Leases.Revoke(own) }))
	expect(t, s.Keys(), map[string]string{"/b": ""})
}

func TestAdmitAndReactSeeOnlyGrantedKeys(t *testing.T) {
	s := newScript(t, instar.Module{
		Admit: func(c *context, operations []instar.Operation) ([]string, error) {
			if !c.Caller().HasRole("writer") {
				return nil, instar.Reject(instar.PermissionDenied, "writers only")
			}
			return []string{fmt.Sprint(len(operations))}, nil
		},
		React: func(c *context, events []instar.Event) error {
			return c.KV.Put("/a/last", []byte(events[0].Key))
		},
	})
	expect(t, codeOf(s.Put("/a/1", "x")), instar.PermissionDenied)
	must(t, s.Txn(instar.Operation{Kind: instar.DeleteRange, Key: "/", End: "/a/"}))
	s.Caller = instar.Caller{Kind: instar.User, Name: "app", Roles: []string{"writer"}}
	must(t, s.Txn(instar.Operation{Key: "/0"}, instar.Operation{Key: "/a/1"}))
	expect(t, s.Warnings, []string{"1"})
	expect(t, s.Keys(), map[string]string{"/0": "", "/a/1": "", "/a/last": "/a/1"})
	expect(t, s.Revision(), 2)
	expect(t, codeOf(s.Delete("/a/last")), instar.Internal)
}

func TestJSONViews(t *testing.T) {
	type point struct{ X int }
	keys, rows := instar.NewKeys[point]("/a/"), instar.NewRows[point]("p/")
	s := newScript(t, instar.Module{})
	must(t, s.Put("/a/bad", "["))
	err := s.call(func(c *context) error {
		must(t, errors.Join(keys.Put(c, "1", point{1}), rows.Put(c, "2", point{2})))
		key, _, _ := keys.Get(c, "1")
		row, _, _ := rows.Get(c, "2")
		expect(t, []point{key, row}, []point{{1}, {2}})
		must(t, errors.Join(keys.Delete(c, "1"), rows.Delete(c, "2")))
		_, hasKey, _ := keys.Get(c, "1")
		_, hasRow, _ := rows.Get(c, "2")
		expect(t, hasKey || hasRow, false)
		_, _, err := keys.Get(c, "bad")
		return err
	})
	expect(t, codeOf(err), instar.FailedPrecondition)
	_, err = s.Call("run", "{")
	expect(t, codeOf(err), instar.InvalidArgument)
	_, err = s.Call("other", "")
	expect(t, codeOf(err), instar.Unimplemented)
}

func TestConfiguration(t *testing.T) {
	for text, valid := range map[string]bool{
		"": true, " \n": true, `{"A":1} `: true, `{"B":1}`: false, `{}}`: false, `a: 1`: false,
	} {
		config := struct{ A int }{1}
		err := instar.ParseConfig([]byte(text), &config)
		if (err == nil) != valid || config.A != 1 {
			t.Errorf("%q: got %v, %v", text, config, err)
		}
	}
	if newScript(t, instar.Module{}).Configure("{}") == nil {
		t.Error("a module without Init accepted a configuration")
	}
}

func TestRejectionIsAlwaysValid(t *testing.T) {
	long := instar.AsRejection(errors.New("\xff" + strings.Repeat("é", 3000)))
	expect(t, []any{long.Code, len(long.Message)}, []any{instar.Unknown, 4095})
	expect(t, utf8.ValidString(long.Message), true)
	expect(t, codeOf(instar.Reject(0, "no")), instar.Unknown)
	wrapped := fmt.Errorf("outer: %w", instar.Reject(instar.NotFound, "inner"))
	want := &instar.Rejection{Code: instar.NotFound, Message: "outer: inner"}
	expect(t, instar.AsRejection(wrapped), want)
}

func TestRandomNumbersDifferBetweenCalls(t *testing.T) {
	s := newScript(t, instar.Module{})
	for range 2 {
		must(t, s.call(func(c *context) error {
			expect(t, len(c.Random(100_000)), 100_000)
			return c.Store.Put(fmt.Sprint(c.Rand().Uint64()), nil)
		}))
	}
	expect(t, len(s.Rows()), 2)
}

// recorder notes a failure instead of failing the test.
type recorder struct {
	testing.TB
	failure string
}

func (r *recorder) Fatalf(format string, _ ...any) { r.failure = format }

func TestStateInMemoryIsDetected(t *testing.T) {
	failures, calls := &recorder{TB: t}, 0
	must(t, newScript(failures, instar.Module{}).call(func(c *context) error {
		calls++
		return c.Store.Put("calls", fmt.Append(nil, calls))
	}))
	expect(t, strings.HasPrefix(failures.failure, "two runs of the same call differ"), true)
}

func TestWaitHasTheDocumentedFormat(t *testing.T) {
	wait := &instar.Wait{
		Keys: []string{"/a", ""}, Rows: []string{"\x00\xff"},
		After: 5 * time.Millisecond, Timeout: 30 * time.Second, Result: []byte("{}"),
	}
	err := newScript(t, instar.Module{}).call(func(*context) error { return fmt.Errorf("no: %w", wait) })
	message := "instar.wait key=2f61 key= row=00ff after_ms=5 timeout_ms=30000 result=7b7d"
	expect(t, instar.AsRejection(err), &instar.Rejection{Code: instar.FailedPrecondition, Message: message})
}

func TestOnlyAProcedureThatAsksForAPathGetsOne(t *testing.T) {
	path := func(c *context, _ []byte) ([]byte, error) { return []byte(c.Path()), nil }
	procedures := map[string]instar.Procedure{"push/*": path, "plain": path}
	host := instartest.New(t, instar.Module{Name: "m", Procedures: procedures})
	result, err := host.Call("push/a/b", "")
	must(t, err)
	expect(t, result, "a/b")
	_, err = host.Call("plain/a", "")
	expect(t, codeOf(err), instar.Unimplemented)
	pages, err := host.Query("instar.describe", "")
	must(t, err)
	listed := `[{"kind":"call","name":"plain"},{"kind":"call","name":"push/*"}]`
	expect(t, pages, []string{`{"instar.describe":{"on_activate":false,"procedures":` + listed + `}}`})
}

func TestActivationHookRunsInSteps(t *testing.T) {
	s := newScript(t, instar.Module{OnActivate: func(c *context, cursor string) (string, error) {
		return map[string]string{"": "a", "a": "b"}[cursor], c.Store.Put("step"+cursor, nil)
	}})
	s.Activate()
	expect(t, s.Rows(), map[string]string{"step": "", "stepa": "", "stepb": ""})
	expect(t, len(s.Timers()), 0)
}

func TestDeployMigratesSeededRows(t *testing.T) {
	host := instartest.New(t, instar.Module{Name: "m", Version: "1"})
	host.SetRow("old", "7")
	second := instar.Module{Name: "m", Version: "2"}
	second.OnActivate = func(c *context, _ string) (string, error) {
		value, _ := c.Store.Get("old")
		return "", errors.Join(c.Store.Put("new", value), c.Store.Delete("old"))
	}
	if host.Deploy(second, "a setting that it lacks") == nil {
		t.Error("Init accepted the configuration")
	}
	expect(t, host.Rows(), map[string]string{"old": "7"})
	must(t, host.Deploy(second, ""))
	expect(t, host.Rows(), map[string]string{"new": "7"})
}

func TestReactMayOnlyRepeatAWriteOfItsRequest(t *testing.T) {
	react := func(c *context, _ []instar.Event) error { return c.KV.Put("/a/index", []byte("1")) }
	host := instartest.New(t, instar.Module{Name: "m", Version: "1", React: react}, "/a/")
	must(t, host.Put("/a/index", "1"))
	if host.Put("/a/index", "2") == nil {
		t.Error("React changed the request's key")
	}
}
