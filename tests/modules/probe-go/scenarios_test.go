// Runs tests/modules/scenarios.json, which tests/modules/README.md describes, on the test host.

package main

import (
	"encoding/json"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"instar"
	"instar/instartest"
)

type scenarioStep struct {
	Do, Key, End, Value string
	JSON                json.RawMessage
	Times, Seconds      int
	Leased              bool
	Result              any
	Rejected            *string
	Revision            uint64
}

type scenario struct {
	*instartest.Host
	t     *testing.T
	lease instar.LeaseID
}

func (s *scenario) perform(step scenarioStep) (body string, err error) {
	seconds := time.Duration(step.Seconds) * time.Second
	switch step.Do {
	case "configure":
		err = s.Configure(string(step.JSON))
	case "call":
		return s.Call("run", string(step.JSON))
	case "query":
		pages, err := s.Query("run", string(step.JSON))
		return strings.Join(pages, ""), err
	case "put":
		value := strings.Repeat(step.Value, max(step.Times, 1))
		put := instar.Operation{Kind: instar.Put, Key: step.Key, Value: []byte(value)}
		if step.Leased {
			put.Lease = s.lease
		}
		err = s.Txn(put)
	case "delete":
		if step.End == "" {
			return "", s.Delete(step.Key)
		}
		err = s.Txn(instar.Operation{Kind: instar.DeleteRange, Key: step.Key, End: step.End})
	case "grant":
		s.lease = s.Grant(seconds)
	case "revoke":
		err = s.Revoke(s.lease)
	case "advance":
		s.Advance(seconds)
	default:
		s.t.Fatalf("unknown step %q", step.Do)
	}
	return "", err
}

func (s *scenario) check(at int, step scenarioStep) {
	body, err := s.perform(step)
	isRejected := err != nil && step.Rejected != nil && strings.Contains(err.Error(), *step.Rejected)
	if !isRejected && (err != nil || step.Rejected != nil) {
		s.t.Fatalf("step %d: the error is %v", at, err)
	}
	if step.Result != nil {
		var result any
		if json.Unmarshal([]byte(body), &result) != nil || !reflect.DeepEqual(result, step.Result) {
			s.t.Fatalf("step %d: got %s, want %v", at, body, step.Result)
		}
	}
	if step.Revision != 0 && s.Revision() != step.Revision {
		s.t.Fatalf("step %d: the revision is %d, want %d", at, s.Revision(), step.Revision)
	}
}

func TestScenarios(t *testing.T) {
	var scenarios map[string][]scenarioStep
	text, err := os.ReadFile("../scenarios.json")
	if err == nil {
		err = json.Unmarshal(text, &scenarios)
	}
	if err != nil {
		t.Fatal(err)
	}
	for name, steps := range scenarios {
		t.Run(name, func(t *testing.T) {
			s := scenario{Host: instartest.New(t, module, "/p/"), t: t}
			for at, step := range steps {
				s.check(at, step)
			}
		})
	}
}
