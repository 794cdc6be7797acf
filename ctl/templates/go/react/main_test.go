// Tests of the module, which run natively against an in-memory host.

package main

import (
	"maps"
	"testing"

	"instar/instartest"
)

func TestPreviousValueIsSaved(t *testing.T) {
	host := instartest.New(t, module, prefix, previousPrefix)
	for _, value := range []string{"1", "2"} {
		if err := host.Put(prefix+"a", value); err != nil {
			t.Fatal(err)
		}
	}
	want := map[string]string{prefix + "a": "2", previousPrefix + "a": "1"}
	if got := host.Keys(); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
