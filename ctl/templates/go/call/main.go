// A starter module with one procedure, which allows ten requests per key and minute.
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

func take(c *instar.Context, r request) (response, error) {
	if r.Key == "" {
		return response{}, instar.Reject(instar.InvalidArgument, `expected {"key": "NAME"}`)
	}
	current, _, err := windows.Get(c, r.Key)
	if err != nil {
		return response{}, err
	}
	if now := c.Now(); now.Sub(current.Start) >= period {
		current = window{Start: now}
	}
	if current.Used >= limit {
		return response{Allowed: false}, nil
	}
	current.Used++
	return response{Allowed: true, Left: limit - current.Used}, windows.Put(c, r.Key, current)
}
