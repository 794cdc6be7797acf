// Typed procedures, queries, configuration and values, encoded as JSON.

package instar

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// JSON makes a procedure that parses its argument and encodes its result as JSON. An empty argument
// gives the zero value of A, and one that does not parse is rejected with InvalidArgument.
func JSON[A, R any](procedure func(c *Context, argument A) (R, error)) Procedure {
	Prepare[A]()
	Prepare[R]()
	return func(c *Context, text []byte) ([]byte, error) {
		argument, err := parseArgument[A](text)
		if err != nil {
			return nil, err
		}
		result, err := procedure(c, argument)
		if err != nil {
			return nil, err
		}
		return encode(&result)
	}
}

// JSONQuery is like [JSON], for a query whose result has one page.
func JSONQuery[A, R any](query func(c *Context, argument A) (R, error)) Query {
	procedure := JSON(query)
	return func(c *Context, argument []byte, _ string) (Page, error) {
		body, err := procedure(c, argument)
		return Page{Body: body}, err
	}
}

// JSONPages is like [JSON], for a query that returns one page and the cursor of the next. The
// cursor is empty before the first page and after the last.
func JSONPages[A, R any](
	query func(c *Context, argument A, cursor string) (page R, next string, err error),
) Query {
	Prepare[A]()
	Prepare[R]()
	return func(c *Context, text []byte, cursor string) (Page, error) {
		argument, err := parseArgument[A](text)
		if err != nil {
			return Page{}, err
		}
		page, next, err := query(c, argument, cursor)
		if err != nil {
			return Page{}, err
		}
		body, err := encode(&page)
		return Page{body, next}, err
	}
}

// ParseConfig parses a JSON configuration into a struct that holds the defaults. An empty
// configuration changes nothing. An unknown field is an error, so that a misspelling is noticed.
func ParseConfig(config []byte, into any) error {
	if len(bytes.TrimSpace(config)) == 0 {
		return nil
	}
	decoder := json.NewDecoder(bytes.NewReader(config))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(into); err != nil {
		return fmt.Errorf("the configuration is not the expected JSON: %w", err)
	}
	if _, err := decoder.Token(); err != io.EOF {
		return errors.New("the configuration has text after its JSON value")
	}
	return nil
}

// Prepare makes encoding/json analyse the type T now. It caches the analysis in memory, so a type
// that it first meets in a call is analysed again in every call. Use Prepare during initialisation
// for each struct that you pass to encoding/json yourself. The helpers in this package already do.
func Prepare[T any]() {
	// An empty slice runs none of T's own methods. It encodes without error, whatever T is.
	_, _ = json.Marshal([]*T{})
}

// Keys is a typed view of the keys under a prefix, whose values are JSON. Create it as a package
// variable with [NewKeys].
type Keys[T any] struct{ prefix string }

// NewKeys returns the view in which the value called name is stored in the key prefix+name.
func NewKeys[T any](prefix string) Keys[T] {
	Prepare[T]()
	return Keys[T]{prefix}
}

// Get returns a value, or the zero value if its key does not exist.
func (k Keys[T]) Get(c *Context, name string) (value T, found bool, err error) {
	stored, err := c.KV.Get(k.prefix + name)
	if stored == nil {
		return value, false, err
	}
	value, err = k.Parse(*stored)
	return value, err == nil, err
}

// Parse decodes the value of a key from a range or an event.
func (k Keys[T]) Parse(stored KeyValue) (T, error) {
	return parseStored[T](stored.Key, stored.Value)
}

// Put writes a value.
func (k Keys[T]) Put(c *Context, name string, value T) error {
	text, err := encode(&value)
	if err != nil {
		return err
	}
	return c.KV.Put(k.prefix+name, text)
}

// Delete deletes a value, if it exists.
func (k Keys[T]) Delete(c *Context, name string) error {
	return c.KV.Delete(k.prefix + name)
}

// Rows is like [Keys], for the private rows of the [Store].
type Rows[T any] struct{ prefix string }

// NewRows returns the view in which the value called name is stored in the row prefix+name.
func NewRows[T any](prefix string) Rows[T] {
	Prepare[T]()
	return Rows[T]{prefix}
}

// Get returns a value, or the zero value if its row does not exist.
func (r Rows[T]) Get(c *Context, name string) (value T, found bool, err error) {
	row := Row{Key: r.prefix + name}
	if row.Value, found = c.Store.Get(row.Key); !found {
		return value, false, nil
	}
	value, err = r.Parse(row)
	return value, err == nil, err
}

// Parse decodes the value of a row from a scan.
func (r Rows[T]) Parse(row Row) (T, error) {
	return parseStored[T](row.Key, row.Value)
}

// Put writes a value.
func (r Rows[T]) Put(c *Context, name string, value T) error {
	text, err := encode(&value)
	if err != nil {
		return err
	}
	return c.Store.Put(r.prefix+name, text)
}

// Delete deletes a value, if it exists.
func (r Rows[T]) Delete(c *Context, name string) error {
	return c.Store.Delete(r.prefix + name)
}

func parseArgument[A any](text []byte) (argument A, err error) {
	if len(text) == 0 {
		return argument, nil
	}
	if err := json.Unmarshal(text, &argument); err != nil {
		return argument, Reject(InvalidArgument, "the argument is not the expected JSON: %v", err)
	}
	return argument, nil
}

func parseStored[T any](key string, text []byte) (value T, err error) {
	if err := json.Unmarshal(text, &value); err != nil {
		return value, Reject(FailedPrecondition, "%q does not hold the expected JSON: %v", key, err)
	}
	return value, nil
}

func encode(value any) ([]byte, error) {
	text, err := json.Marshal(value)
	if err != nil {
		return nil, Reject(Internal, "cannot encode a value: %v", err)
	}
	return text, nil
}
