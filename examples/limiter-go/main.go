// A token-bucket rate limiter with one bucket per key.
//
//	instarctl module deploy --grant /limits/ --config config.json
//	instarctl module call limiter-go take '{"key":"api"}'
//	instarctl module query limiter-go list '{"prefix":"a"}'
//
// A bucket is stored in /limits/KEY while it is not full. A timer deletes it once it has refilled,
// so keys that are no longer used take no space.
package main

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"instar"
)

var module = instar.Module{
	Name:       "limiter-go",
	Version:    "0.1.0",
	Init:       configure,
	Procedures: map[string]instar.Procedure{"take": instar.JSON(take)},
	Queries:    map[string]instar.Query{"list": instar.JSONPages(list)},
	OnTimer:    deleteIfFull,
}

func init() { instar.Register(module) }

func main() {}

const (
	prefix   = "/limits/"
	pageSize = 100
	// maxRefill keeps every duration far from overflow.
	maxRefill = 365 * 24 * time.Hour
)

type settings struct {
	Capacity  int     `json:"capacity"`
	PerSecond float64 `json:"per_second"`
}

// config is written only by configure, so every call sees the same value.
var config settings

func configure(_ instar.Env, text []byte) error {
	parsed := settings{Capacity: 10, PerSecond: 1}
	if err := instar.ParseConfig(text, &parsed); err != nil {
		return err
	}
	if parsed.Capacity < 1 || parsed.PerSecond <= 0 {
		return errors.New("capacity and per_second must be positive")
	}
	if float64(parsed.Capacity)/parsed.PerSecond > maxRefill.Seconds() {
		return errors.New("an empty bucket must refill within a year: raise per_second")
	}
	config = parsed
	return nil
}

// bucket is the number of tokens at a point in replicated time.
type bucket struct {
	Tokens float64 `json:"tokens"`
	TimeMs int64   `json:"time_ms"`
}

var buckets = instar.NewKeys[bucket](prefix)

func (b bucket) tokensAt(now time.Duration) float64 {
	elapsed := float64(max(now.Milliseconds()-b.TimeMs, 0)) / 1000
	return min(max(b.Tokens, 0)+elapsed*config.PerSecond, float64(config.Capacity))
}

func tokensOf(c *instar.Context, key string) (float64, error) {
	stored, found, err := buckets.Get(c, key)
	if !found {
		return float64(config.Capacity), err
	}
	return stored.tokensAt(c.Moment.Time), nil
}

// refillTime is how long it takes to gain this many tokens.
func refillTime(tokens float64) time.Duration {
	return time.Duration(math.Ceil(tokens/config.PerSecond*1000)) * time.Millisecond
}

type request struct {
	Key string `json:"key"`
	// Tokens is 1 if it is omitted.
	Tokens *int `json:"tokens"`
}

type response struct {
	Allowed      bool  `json:"allowed"`
	Left         int   `json:"left"`
	RetryAfterMs int64 `json:"retry_after_ms,omitempty"`
}

func take(c *instar.Context, r request) (response, error) {
	wanted := 1
	if r.Tokens != nil {
		wanted = *r.Tokens
	}
	if r.Key == "" || wanted < 1 || wanted > config.Capacity {
		const usage = `expected {"key": "NAME"}, optionally with "tokens" from 1 to %d`
		return response{}, instar.Reject(instar.InvalidArgument, usage, config.Capacity)
	}
	tokens, err := tokensOf(c, r.Key)
	if err != nil {
		return response{}, err
	}
	left := tokens - float64(wanted)
	if left < 0 {
		return response{Left: int(tokens), RetryAfterMs: refillTime(-left).Milliseconds()}, nil
	}
	if err := buckets.Put(c, r.Key, bucket{left, c.Moment.Time.Milliseconds()}); err != nil {
		return response{}, err
	}
	return response{Allowed: true, Left: int(left)}, deleteWhenFull(c, r.Key, left)
}

// deleteWhenFull replaces the bucket's timer.
func deleteWhenFull(c *instar.Context, key string, tokens float64) error {
	return c.Timers.Set(key, refillTime(float64(config.Capacity)-tokens), nil)
}

func deleteIfFull(c *instar.Context, key string, _ []byte) error {
	tokens, err := tokensOf(c, key)
	if err != nil {
		return fmt.Errorf("bucket %q is kept: %w", key, err)
	}
	// The configuration may have changed since the timer was set.
	if tokens < float64(config.Capacity) {
		return deleteWhenFull(c, key, tokens)
	}
	return buckets.Delete(c, key)
}

type filter struct {
	Prefix string `json:"prefix"`
}

// list returns the tokens left in each bucket that is in use. The cursor is the next page's first
// key without the prefixes, so no cursor can lead outside them.
func list(c *instar.Context, f filter, cursor string) (map[string]int, string, error) {
	page, start := map[string]int{}, prefix+f.Prefix
	for stored, err := range c.KV.All(start+cursor, instar.PrefixEnd(start)) {
		if err != nil {
			return nil, "", err
		}
		if len(page) == pageSize {
			return page, strings.TrimPrefix(stored.Key, start), nil
		}
		parsed, err := buckets.Parse(stored)
		if err != nil {
			return nil, "", err
		}
		page[strings.TrimPrefix(stored.Key, prefix)] = int(parsed.tokensAt(c.Moment.Time))
	}
	return page, "", nil
}
