// Memory that is shared with the server, and the state of the Go runtime that calls start from.
//
// The canonical ABI passes addresses as integers, which is why the files for wasip1 use unsafe.

package instar

import (
	"encoding/json"
	"runtime"
	"runtime/debug"
	"structs"
	"unsafe"
)

// list is a list or a string in the canonical ABI.
type list struct {
	_               structs.HostLayout
	address, length uint32
}

// elements returns a list that the server wrote, without copying it.
func elements[T any](l list) []T {
	if l.length == 0 {
		return nil
	}
	address := uintptr(l.address)
	return unsafe.Slice(*(**T)(unsafe.Pointer(&address)), l.length)
}

func (l list) bytes() []byte {
	return elements[byte](l)
}

// text needs no copy, because allocate never hands out the same memory twice.
func (l list) text() string {
	return unsafe.String(unsafe.SliceData(l.bytes()), l.length)
}

const (
	// arenaSize is enough for the input of most calls, which then never enter Go's allocator.
	arenaSize = 512 << 10
	// blockSize is the size in which further memory is taken from the heap.
	blockSize = 64 << 10
)

var (
	arena [arenaSize]byte
	// block is the memory that allocate takes from, and used is how much of it is taken.
	block = arena[:]
	used  uintptr
	// pinned keeps memory alive to which only the server's integers refer.
	pinned []unsafe.Pointer
)

// allocate returns memory for a list that the server passes in. The server also calls it from
// inside imports. If the heap is needed there, the stack may move and garbage may be collected, so
// imports return their results in a package variable and every block is pinned.
//
// The server knows each size in advance, so it never resizes an allocation.
//
//go:wasmexport cabi_realloc
func allocate(_, _, align, size uint32) unsafe.Pointer {
	base := unsafe.Pointer(unsafe.SliceData(block))
	start := used + -(uintptr(base)+used)&uintptr(align-1)
	if start+uintptr(size) >= uintptr(len(block)) {
		return allocateOnHeap(size)
	}
	used = start + uintptr(size)
	return unsafe.Add(base, start)
}

func allocateOnHeap(size uint32) unsafe.Pointer {
	// Go aligns an allocation of this size to a page, which is more than any list needs.
	fresh := make([]byte, max(size, blockSize))
	start := unsafe.Pointer(unsafe.SliceData(fresh))
	pinned = append(pinned, unsafe.Pointer(unsafe.SliceData(block)), start)
	if size < blockSize {
		block, used = fresh, uintptr(size)
	}
	return start
}

// unpin is called once Go pointers refer to all that the server passed in. A query can then read
// more data in total than fits in memory.
func unpin() {
	if len(pinned) > 0 {
		clear(pinned)
		pinned = pinned[:0]
	}
}

// export returns the list for a result. It stays valid until the server resets the memory.
func export[T any](items []T) list {
	return pin(unsafe.Pointer(unsafe.SliceData(items)), len(items))
}

func exportText(text string) list {
	return pin(unsafe.Pointer(unsafe.StringData(text)), len(text))
}

func pin(start unsafe.Pointer, length int) list {
	if length == 0 {
		return list{}
	}
	pinned = append(pinned, start)
	return list{address: uint32(uintptr(start)), length: uint32(length)}
}

// prepareRuntime runs at the end of initialisation. Whatever the runtime would do on demand after
// that, it would do again in every call, so it is done here instead.
func prepareRuntime(memory int64) {
	// Resetting the memory frees a call's garbage. The rest of the memory is for static data, and
	// for what is allocated while a collection runs.
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(memory / 4 * 3)
	// This completes any cycle in progress. It also shrinks the stack and empties the allocator's
	// caches and every sync.Pool, so it must come first.
	runtime.GC()
	growStack(0)
	pinned = make([]unsafe.Pointer, 0, 16)
	var sample any
	if json.Unmarshal([]byte(`{"a":[1.5,"b",true]}`), &sample) == nil {
		sink, _ = json.Marshal(sample)
	}
	fillAllocatorCaches()
}

// sink makes allocations escape to the heap.
var sink any

// growStack makes the runtime move to a stack of 128 KiB.
//
//go:noinline
func growStack(i int) byte {
	var frame [96 << 10]byte
	frame[i] = 1
	return frame[len(frame)-1-i]
}

// fillAllocatorCaches allocates one object of each small size, with and without pointers. The first
// allocation of a size costs many times as much as the next.
func fillAllocatorCaches() {
	for size := 8; size <= 2048; size += 8 * (1 + size/128) {
		sink = make([]byte, size)
		sink = make([]*byte, size/8)
	}
	sink = nil
}
