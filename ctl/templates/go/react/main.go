// A starter module that saves the previous value of each changed key.
package main

import (
	"strings"

	"instar"
)

// The operator must grant both prefixes: --grant /{name}/ --grant /{name}-before/
const (
	prefix         = "/{name}/"
	previousPrefix = "/{name}-before/"
)

var module = instar.Module{Name: "{name}", Version: "0.1.0", React: react}

func init() { instar.Register(module) }

// The server calls the module's hooks, and never main.
func main() {}

func react(c *instar.Context, events []instar.Event) error {
	for _, event := range events {
		name, ok := strings.CutPrefix(event.Key, prefix)
		if !ok || event.Previous == nil {
			continue
		}
		if err := c.KV.Put(previousPrefix+name, event.Previous.Value); err != nil {
			return err
		}
	}
	return nil
}
