// A starter module that allows ten requests per key and minute.
package main

import (
	"time"

	"instar"
)

const (
	limit  = 10
	period = time.Minute
)

var module = instar.Module{
	Name:       "{name}",
	Version:    "0.1.0",
	Procedures: map[string]instar.Procedure{"take": instar.JSON(take)},
	Queries:    map[string]instar.Query{"peek": instar.JSONQuery(peek)},
}

func init() { instar.Register(module) }

// The server calls the module's hooks, and never main.
func main() {}

// The operator must grant this prefix to the module: --grant /limits/
var windows = instar.NewKeys[window]("/limits/")

type window struct {
	Start time.Time `json:"start"`
	Used  int       `json:"used"`
}

type request struct {
	Key string `json:"key"`
}

type response struct {
	Allowed bool `json:"allowed"`
	Left    int  `json:"left"`
}

// take counts a request, if it is allowed.
func take(c *instar.Context, r request) (response, error) {
	current, err := currentWindow(c, r.Key)
	if err != nil || current.Used >= limit {
		return response{}, err
	}
	current.Used++
	return response{Allowed: true, Left: limit - current.Used}, windows.Put(c, r.Key, current)
}

// peek reports whether a request would be allowed. A query cannot write.
func peek(c *instar.Context, r request) (response, error) {
	current, err := currentWindow(c, r.Key)
	return response{Allowed: current.Used < limit, Left: limit - current.Used}, err
}

func currentWindow(c *instar.Context, key string) (window, error) {
	if key == "" {
		return window{}, instar.Reject(instar.InvalidArgument, `expected {"key": "NAME"}`)
	}
	stored, _, err := windows.Get(c, key)
	if now := c.Now(); now.Sub(stored.Start) >= period {
		return window{Start: now}, err
	}
	return stored, err
}
