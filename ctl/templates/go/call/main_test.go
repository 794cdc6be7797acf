// Tests of the module, which run natively against an in-memory host.

package main

import (
	"testing"

	"instar/instartest"
)

func TestTakeIsLimitedPerPeriod(t *testing.T) {
	host := instartest.New(t, module, "/limits/")
	take := func() string {
		result, err := host.Call("take", `{"key":"api"}`)
		if err != nil {
			t.Fatal(err)
		}
		return result
	}
	first := take()
	for range limit - 1 {
		take()
	}
	if got := take(); got != `{"allowed":false,"left":0}` {
		t.Errorf("above the limit: got %s", got)
	}
	pages, err := host.Query("peek", `{"key":"api"}`)
	if err != nil || pages[0] != `{"allowed":false,"left":0}` {
		t.Errorf("peek: got %s, %v", pages, err)
	}
	host.Advance(period)
	if got := take(); got != first {
		t.Errorf("in the next period: got %s, want %s", got, first)
	}
}
