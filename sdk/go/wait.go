// Wait, with which a procedure suspends its call until a key or row changes, or time passes.

package instar

import (
	"fmt"
	"strings"
	"time"
)

// Wait is what a call waits for. Return it from a [Procedure] as the error.
//
// The call's writes are discarded. The server runs the procedure again when the awaited event may
// have happened, so the procedure must check its condition each time. Waiting adds no log entries.
// The prefixes and the result may have about 2,000 bytes in all.
type Wait struct {
	// Keys and Rows are prefixes. The call waits for a put or delete under one of them.
	Keys, Rows []string
	// After, unless it is 0, runs the procedure again after this time even if nothing has changed.
	After time.Duration
	// Timeout ends the call with Result this long after it has arrived, or at once in a transaction.
	// If it is 0, the call waits until the client's deadline, and a transaction fails.
	Timeout time.Duration
	Result  []byte
}

// Error returns the message that the server recognises.
func (w *Wait) Error() string {
	words := []string{"instar.wait"}
	for _, prefix := range w.Keys {
		words = append(words, fmt.Sprintf("key=%x", prefix))
	}
	for _, prefix := range w.Rows {
		words = append(words, fmt.Sprintf("row=%x", prefix))
	}
	if w.After > 0 {
		words = append(words, fmt.Sprintf("after_ms=%d", w.After.Milliseconds()))
	}
	if w.Timeout > 0 {
		words = append(words, fmt.Sprintf("timeout_ms=%d result=%x", w.Timeout.Milliseconds(), w.Result))
	}
	return strings.Join(words, " ")
}
