// Rejections, which a module returns, and refusals, which the server returns to a module.

package instar

import (
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// Code is a gRPC status code.
type Code uint32

// The codes that a rejection may have.
const (
	Canceled Code = iota + 1
	Unknown
	InvalidArgument
	DeadlineExceeded
	NotFound
	AlreadyExists
	PermissionDenied
	ResourceExhausted
	FailedPrecondition
	Aborted
	OutOfRange
	Unimplemented
	Internal
	Unavailable
	DataLoss
	Unauthenticated
)

// Rejection is the error that the client receives. It is a normal result, and does not count as a
// module failure.
type Rejection struct {
	Code    Code
	Message string
}

func (r *Rejection) Error() string {
	return r.Message
}

// Reject returns a [Rejection] with a formatted message.
func Reject(code Code, format string, arguments ...any) error {
	return &Rejection{code, fmt.Sprintf(format, arguments...)}
}

// maxMessage is the length of a rejection's message above which the server fails the call.
const maxMessage = 4 << 10

// AsRejection returns what the client receives if a hook returns err. The code is that of the
// [Rejection] or [Refusal] that err wraps, or else Unknown. The message is cut to 4 KiB.
func AsRejection(err error) *Rejection {
	if wait, ok := errors.AsType[*Wait](err); ok {
		return &Rejection{FailedPrecondition, wait.Error()}
	}
	code := Unknown
	if rejection, ok := errors.AsType[*Rejection](err); ok && rejection.Code != 0 {
		code = rejection.Code
	} else if refusal, ok := errors.AsType[Refusal](err); ok {
		code = refusal.code()
	}
	message := validText(err.Error())
	if len(message) > maxMessage {
		end := maxMessage
		for !utf8.RuneStart(message[end]) {
			end--
		}
		message = message[:end]
	}
	return &Rejection{code, message}
}

// validText makes text fit for a WIT string, which must be UTF-8.
func validText(text string) string {
	if utf8.ValidString(text) {
		return text
	}
	return strings.ToValidUTF8(text, "\uFFFD")
}

// Refusal is the reason why the server did not do what a module asked for. Test for one with
// [errors.Is]. A hook that returns one rejects its request with a matching code.
type Refusal uint8

// The refusals.
const (
	// ErrNotGranted means that a key, a range or a lease's key is outside the granted prefixes.
	ErrNotGranted Refusal = iota
	// ErrTooMuch means that the call has reached a limit on its writes.
	ErrTooMuch
	// ErrReadOnly means that this hook may not make this change.
	ErrReadOnly
	// ErrNoKey means that the key is empty.
	ErrNoKey
	// ErrNoLease means that the lease does not exist.
	ErrNoLease
)

func (r Refusal) Error() string {
	switch r {
	case ErrNotGranted:
		return "outside the module's prefixes (see --grant)"
	case ErrTooMuch:
		return "the call has reached its limit on writes"
	case ErrReadOnly:
		return "this hook may not make this change"
	case ErrNoKey:
		return "the key is empty"
	case ErrNoLease:
		return "the lease does not exist"
	}
	return fmt.Sprintf("refusal %d", uint8(r))
}

func (r Refusal) code() Code {
	switch r {
	case ErrNotGranted:
		return PermissionDenied
	case ErrTooMuch:
		return ResourceExhausted
	case ErrNoKey:
		return InvalidArgument
	case ErrNoLease:
		return NotFound
	}
	return Internal
}

// failed adds the action and its key to an error, and returns nil for nil.
func failed(action, key string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("cannot %s %q: %w", action, key, err)
}
