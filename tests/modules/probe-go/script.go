// Runs the steps of a script and collects their results.

package main

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"instar"
)

// step has the fields of every kind of step.
type step struct {
	Op       string          `json:"op"`
	Key      string          `json:"key"`
	Value    *string         `json:"value"`
	Lease    leaseReference  `json:"lease"`
	Start    string          `json:"start"`
	End      string          `json:"end"`
	Limit    *uint32         `json:"limit"`
	KeysOnly bool            `json:"keys_only"`
	TTL      uint32          `json:"ttl"`
	Name     string          `json:"name"`
	AfterMs  uint64          `json:"after_ms"`
	EveryMs  uint64          `json:"every_ms"`
	Payload  json.RawMessage `json:"payload"`
	Length   uint32          `json:"length"`
	Message  *string         `json:"message"`
	Level    string          `json:"level"`
	MiB      uint32          `json:"mib"`
	Of       uint64          `json:"of"`
	Times    uint64          `json:"times"`
	Steps    []step          `json:"steps"`
}

// leaseReference is a lease ID, or the last lease that the script granted.
type leaseReference struct {
	isGranted bool
	id        instar.LeaseID
}

func (l *leaseReference) UnmarshalJSON(text []byte) error {
	if l.isGranted = string(text) == `"granted"`; l.isGranted {
		return nil
	}
	return json.Unmarshal(text, &l.id)
}

func (st *step) limit() int {
	if st.Limit == nil {
		return math.MaxUint32
	}
	return int(*st.Limit)
}

func (st *step) payload() []byte {
	var text string
	if json.Unmarshal(st.Payload, &text) == nil {
		return []byte(text)
	}
	return st.Payload
}

type script struct {
	*instar.Context
	// input describes the hook's arguments. That costs fuel, so it is done only on request.
	input        func() any
	granted      instar.LeaseID
	round        uint64
	cursor, next string
	results      []any
	warnings     []string
}

type refused struct {
	Refusal string `json:"refusal"`
}

var (
	refusals = map[instar.Refusal]string{
		instar.ErrNotGranted: "not-granted",
		instar.ErrTooMuch:    "too-much",
		instar.ErrReadOnly:   "read-only",
		instar.ErrNoKey:      "no-key",
		instar.ErrNoLease:    "not-found",
	}
	levels = map[string]instar.Level{
		"debug": instar.LevelDebug,
		"":      instar.LevelInfo,
		"info":  instar.LevelInfo,
		"warn":  instar.LevelWarn,
		"error": instar.LevelError,
	}
	numbers       = instar.NewKeys[uint64]("")
	staticCounter uint64
	grown         [][]byte
)

func newScript(c *instar.Context, input func() any) *script {
	return &script{Context: c, input: input, results: []any{}}
}

func (s *script) run(steps []step) error {
	for i := range steps {
		result, err := s.step(&steps[i])
		if err != nil {
			return err
		}
		s.results = append(s.results, result)
	}
	return nil
}

// step makes a refusal the step's result. Any other error ends the script.
func (s *script) step(st *step) (any, error) {
	result, err := s.dataStep(st)
	if refusal, ok := errors.AsType[instar.Refusal](err); ok {
		return refused{refusals[refusal]}, nil
	}
	return result, err
}

// dataStep runs the steps that the host may refuse, and passes the others on.
func (s *script) dataStep(st *step) (any, error) {
	key := s.expand(st.Key)
	switch st.Op {
	case "get":
		found, err := s.KV.Get(key)
		return describeKey(found), err
	case "range":
		read := s.KV.Range
		if st.KeysOnly {
			read = s.KV.RangeKeys
		}
		found, err := read(st.Start, st.End, st.limit())
		return describeAll(found, describeKey), err
	case "put":
		return nil, s.KV.PutWithLease(key, s.orResults(st.Value), s.lease(st.Lease))
	case "delete":
		return nil, s.KV.Delete(key)
	case "delete_range":
		return s.KV.DeleteRange(st.Start, st.End, st.limit())
	case "add":
		number, _, err := numbers.Get(s.Context, key)
		if err != nil {
			return nil, err
		}
		return number + 1, numbers.Put(s.Context, key, number+1)
	case "row_get":
		if value, found := s.Store.Get(key); found {
			return string(value), nil
		}
		return nil, nil
	case "row_scan":
		pair := func(row *instar.Row) any { return []any{row.Key, string(row.Value)} }
		return describeAll(s.Store.Scan(st.Start, st.End, st.limit()), pair), nil
	case "row_put":
		return nil, s.Store.Put(key, s.orResults(st.Value))
	case "row_delete":
		return nil, s.Store.Delete(key)
	case "row_delete_range":
		return s.Store.DeleteRange(st.Start, st.End, st.limit())
	case "grant":
		id, err := s.Leases.Grant(time.Duration(st.TTL) * time.Second)
		if err == nil {
			s.granted = id
		}
		return int64(id), err
	case "revoke":
		return nil, s.Leases.Revoke(s.lease(st.Lease))
	case "timer_set":
		after, every := duration(st.AfterMs), duration(st.EveryMs)
		return nil, s.Timers.Repeat(s.expand(st.Name), after, every, st.payload())
	case "timer_cancel":
		return nil, s.Timers.Cancel(s.expand(st.Name))
	}
	return s.otherStep(st)
}

func (s *script) otherStep(st *step) (any, error) {
	switch st.Op {
	case "caller":
		return describeCaller(s.Caller()), nil
	case "wall_time":
		return s.Now().UnixMilli(), nil
	case "fuel_left":
		return s.FuelLeft(), nil
	case "random":
		return hex.EncodeToString(s.Random(int(st.Length))), nil
	case "log":
		level, known := levels[st.Level]
		if !known {
			return nil, instar.Reject(instar.InvalidArgument, "unknown level %q", st.Level)
		}
		s.Logf(level, "%s", s.orResults(st.Message))
	case "warn":
		s.warnings = append(s.warnings, string(s.orResults(st.Message)))
	case "moment":
		m, timeMs := s.Moment, s.Moment.Time.Milliseconds()
		return object{"index": m.Index, "time_ms": timeMs, "revision": m.Revision}, nil
	case "config":
		return config.text, nil
	case "init_results":
		return config.initResults, nil
	case "input":
		return s.input(), nil
	case "count":
		staticCounter++
		*config.heapCounter++
		return []any{staticCounter, *config.heapCounter}, nil
	case "grow":
		for range st.MiB {
			grown = append(grown, bytes.Repeat([]byte{1}, 1<<20))
		}
	case "page":
		return s.page(st.Of)
	case "repeat":
		return s.repeat(st.Times, st.Steps)
	case "spin":
		for {
			staticCounter++
		}
	case "trap":
		panic("on demand")
	case "reject":
		return nil, instar.Reject(instar.FailedPrecondition, "%s", s.orResults(st.Message))
	default:
		return nil, instar.Reject(instar.InvalidArgument, "unknown op %q", st.Op)
	}
	return nil, nil
}

func (s *script) page(pages uint64) (number uint64, err error) {
	if err = parse([]byte(s.cursor), &number); pages > 0 && number < pages-1 {
		s.next = strconv.FormatUint(number+1, 10)
	}
	return number, err
}

func (s *script) repeat(times uint64, steps []step) ([]any, error) {
	results := []any{}
	isRefusal := func(result any) bool { _, is := result.(refused); return is }
	for round := uint64(0); round < times && !slices.ContainsFunc(results, isRefusal); round++ {
		s.round, results = round, results[:0]
		for i := range steps {
			result, err := s.step(&steps[i])
			if err != nil {
				return nil, err
			}
			results = append(results, result)
		}
	}
	return results, nil
}

// expand replaces the placeholders in a key or a name.
func (s *script) expand(key string) string {
	replace := func(placeholder string, number uint64) {
		if strings.Contains(key, placeholder) {
			key = strings.ReplaceAll(key, placeholder, fmt.Sprintf("%08d", number))
		}
	}
	replace("{index}", s.Moment.Index)
	replace("{i}", s.round)
	return key
}

func (s *script) lease(reference leaseReference) instar.LeaseID {
	if reference.isGranted {
		return s.granted
	}
	return reference.id
}

func (s *script) orResults(given *string) []byte {
	if given != nil {
		return []byte(*given)
	}
	return encode(s.results)
}

func duration(ms uint64) time.Duration {
	return time.Duration(min(ms, math.MaxInt64/uint64(time.Millisecond))) * time.Millisecond
}
