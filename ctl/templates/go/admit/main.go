// A starter module that rejects values that are not JSON, and warns about range deletes.
package main

import (
	"encoding/json"
	"fmt"

	"instar"
)

var module = instar.Module{Name: "{name}", Version: "0.1.0", Admit: admit}

func init() { instar.Register(module) }

// The server calls the module's hooks, and never main.
func main() {}

// admit sees the operations under the prefixes that the operator grants: --grant /{name}/
func admit(_ *instar.Context, operations []instar.Operation) (warnings []string, err error) {
	for _, operation := range operations {
		switch key := operation.Key; operation.Kind {
		case instar.Put:
			if !json.Valid(operation.Value) {
				return nil, instar.Reject(instar.InvalidArgument, "%s takes JSON only", key)
			}
		case instar.DeleteRange:
			warnings = append(warnings, fmt.Sprintf("a range from %s is deleted", key))
		}
	}
	return warnings, nil
}
