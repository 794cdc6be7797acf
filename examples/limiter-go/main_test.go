// Tests of the rate limiter, against the in-memory host.

package main

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"instar"
	"instar/instartest"
)

func start(t *testing.T) *instartest.Host {
	host := instartest.New(t, module, prefix)
	if err := host.Configure(`{"capacity": 3, "per_second": 2}`); err != nil {
		t.Fatal(err)
	}
	return host
}

func expectTake(t *testing.T, host *instartest.Host, argument, want string) {
	t.Helper()
	if got, err := host.Call("take", argument); got != want {
		t.Errorf("take %s: got %s, %v, want %s", argument, got, err, want)
	}
}

func TestBucketEmptiesAndRefills(t *testing.T) {
	host := start(t)
	expectTake(t, host, `{"key":"api"}`, `{"allowed":true,"left":2}`)
	expectTake(t, host, `{"key":"api","tokens":2}`, `{"allowed":true,"left":0}`)
	expectTake(t, host, `{"key":"api"}`, `{"allowed":false,"left":0,"retry_after_ms":500}`)
	expectTake(t, host, `{"key":"other"}`, `{"allowed":true,"left":2}`)
	host.Advance(499 * time.Millisecond)
	if got, _ := host.Call("take", `{"key":"api"}`); got == `{"allowed":true,"left":0}` {
		t.Error("a token was available too early")
	}
	host.Advance(time.Millisecond)
	expectTake(t, host, `{"key":"api"}`, `{"allowed":true,"left":0}`)
}

func TestBucketIsDeletedOnceItIsFull(t *testing.T) {
	host := start(t)
	expectTake(t, host, `{"key":"api"}`, `{"allowed":true,"left":2}`)
	if err := host.Configure(`{"capacity": 3, "per_second": 1}`); err != nil {
		t.Fatal(err)
	}
	host.Advance(999 * time.Millisecond)
	if host.Get("/limits/api") == nil {
		t.Error("the bucket was deleted before it was full")
	}
	host.Advance(time.Millisecond)
	if len(host.Keys())+len(host.Timers()) > 0 {
		t.Errorf("left over: keys %v, timers %v", host.Keys(), host.Timers())
	}
}

func TestListIsPaged(t *testing.T) {
	host := start(t)
	expectTake(t, host, `{"key":"other"}`, `{"allowed":true,"left":2}`)
	for i := range pageSize + 1 {
		expectTake(t, host, fmt.Sprintf(`{"key":"user-%03d"}`, i), `{"allowed":true,"left":2}`)
	}
	pages, err := host.Query("list", `{"prefix":"user-"}`)
	if err != nil || len(pages) != 2 || pages[1] != `{"user-100":2}` {
		t.Fatalf("got %v, %v", pages, err)
	}
	var first map[string]int
	if err := json.Unmarshal([]byte(pages[0]), &first); len(first) != pageSize {
		t.Errorf("got %d buckets, %v", len(first), err)
	}
}

func TestInvalidInputIsRejected(t *testing.T) {
	host := start(t)
	for _, config := range []string{`{"capacity":0}`, `{"per_second":1e-9}`, `{"capcity":5}`} {
		if host.Configure(config) == nil {
			t.Errorf("configuration %s was accepted", config)
		}
	}
	for _, argument := range []string{``, `[`, `{"key":"a","tokens":0}`, `{"key":"a","tokens":4}`} {
		_, err := host.Call("take", argument)
		if err == nil || instar.AsRejection(err).Code != instar.InvalidArgument {
			t.Errorf("take %s: got %v", argument, err)
		}
	}
}
