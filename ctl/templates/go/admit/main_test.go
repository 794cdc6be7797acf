// Tests of the module, which run natively against an in-memory host.

package main

import (
	"testing"

	"instar"
	"instar/instartest"
)

func TestOnlyJSONIsAdmitted(t *testing.T) {
	host := instartest.New(t, module, "/{name}/")
	if err := host.Put("/{name}/a", `{"replicas": 3}`); err != nil {
		t.Error(err)
	}
	if host.Put("/{name}/a", "three") == nil {
		t.Error("a value that is not JSON was admitted")
	}
	if err := host.Put("/elsewhere", "three"); err != nil {
		t.Error(err)
	}
}

func TestRangeDeleteWarns(t *testing.T) {
	host := instartest.New(t, module, "/{name}/")
	err := host.Txn(instar.Operation{Kind: instar.DeleteRange, Key: "/"})
	if err != nil || len(host.Warnings) != 1 {
		t.Errorf("got error %v and warnings %q", err, host.Warnings)
	}
}
