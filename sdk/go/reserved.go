// The query and the timer whose names the server reserves.

package instar

import (
	"encoding/json"
	"maps"
	"slices"
)

const describeQuery = "instar.describe"

// ActivationTimer is the name of the timer that runs [Module.OnActivate]. It is for test hosts.
const ActivationTimer = "instar.activate"

// describe lists the procedures for `instarctl module describe`, and tells the server of the hook.
func (m *Module) describe() (Page, error) {
	procedures := []map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(m.Procedures)) {
		procedures = append(procedures, map[string]string{"name": name, "kind": "call"})
	}
	for _, name := range slices.Sorted(maps.Keys(m.Queries)) {
		procedures = append(procedures, map[string]string{"name": name, "kind": "query"})
	}
	description := map[string]any{"procedures": procedures, "on_activate": m.OnActivate != nil}
	body, err := json.Marshal(map[string]any{describeQuery: description})
	return Page{Body: body}, err
}

func (m *Module) activate(c *Context, cursor string) error {
	next, err := m.OnActivate(c, cursor)
	if err != nil || next == "" {
		return err
	}
	return c.Timers.Set(ActivationTimer, 0, []byte(next))
}
