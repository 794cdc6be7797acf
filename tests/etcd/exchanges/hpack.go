// An HPACK encoder that uses every representation of RFC 7541, where a library picks one.

package main

import (
	"math/rand/v2"
	"slices"

	"golang.org/x/net/http2/hpack"
)

type field struct{ name, value string }

const maxTableBytes = 4096

var staticTable = func() (table []field) {
	for index := byte(1); index <= 61; index++ {
		found := must(hpack.NewDecoder(0, nil).DecodeFull([]byte{0x80 | index}))[0]
		table = append(table, field{found.Name, found.Value})
	}
	return table
}()

type encoder struct {
	// If nil, it indexes and compresses whatever it can.
	random *rand.Rand
	// The dynamic table, newest first.
	table    []field
	capacity int
}

// resize returns the update with which a block starts.
func (e *encoder) resize(capacity int) []byte {
	e.capacity = capacity
	e.evict()
	return appendInteger(nil, 0x20, 5, capacity)
}

func (e *encoder) evict() {
	size := 0
	for at, entry := range e.table {
		if size += len(entry.name) + len(entry.value) + 32; size > e.capacity {
			e.table = e.table[:at]
			return
		}
	}
}

// mostly is true, except at random.
func (e *encoder) mostly() bool {
	return e.random == nil || e.random.IntN(3) > 0
}

// index returns zero if it uses no entry.
func (e *encoder) index(matches func(field) bool) int {
	var found []int
	for at, entry := range slices.Concat(staticTable, e.table) {
		if matches(entry) {
			found = append(found, at+1)
		}
	}
	if len(found) == 0 || !e.mostly() {
		return 0
	}
	if e.random == nil {
		return found[0]
	}
	return pick(e.random, found...)
}

func (e *encoder) appendField(block []byte, f field) []byte {
	if index := e.index(func(entry field) bool { return entry == f }); index > 0 {
		return appendInteger(block, 0x80, 7, index)
	}
	index := e.index(func(entry field) bool { return entry.name == f.name })
	if e.mostly() {
		block = appendInteger(block, 0x40, 6, index)
		e.table = slices.Insert(e.table, 0, f)
		e.evict()
	} else {
		const notIndexed, neverIndexed = 0x00, 0x10
		block = appendInteger(block, pick[byte](e.random, notIndexed, neverIndexed), 4, index)
	}
	if index == 0 {
		block = e.appendString(block, f.name)
	}
	return e.appendString(block, f.value)
}

func (e *encoder) appendString(block []byte, text string) []byte {
	if !e.mostly() {
		return append(appendInteger(block, 0, 7, len(text)), text...)
	}
	block = appendInteger(block, 0x80, 7, int(hpack.HuffmanEncodeLength(text)))
	return hpack.AppendHuffmanString(block, text)
}

func appendInteger(block []byte, kind byte, prefixBits, value int) []byte {
	prefixMax := 1<<prefixBits - 1
	if value < prefixMax {
		return append(block, kind|byte(value))
	}
	block = append(block, kind|byte(prefixMax))
	for value -= prefixMax; value >= 0x80; value >>= 7 {
		block = append(block, byte(value)|0x80)
	}
	return append(block, byte(value))
}
