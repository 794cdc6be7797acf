//! The modules' allocator. It keeps a free list per size for small blocks, and leaves the rest to
//! the standard allocator.
//!
//! Fuel is mostly spent on memory reads. The standard allocator needs dozens for each block, and
//! JSON and CEL allocate for every value. This one needs two or three.

#![allow(unsafe_code, reason = "an allocator")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr::null_mut;

/// The alignment of small blocks, and the step between their sizes.
const UNIT: usize = 16;
const SIZES: usize = 64;
/// What small blocks are cut from.
const CHUNK: Layout = match Layout::from_size_align(256 << 10, UNIT) {
    Ok(layout) => layout,
    Err(_) => unreachable!(),
};

pub struct Heap {
    /// By size. A free block starts with the address of the next one.
    free: [Cell<*mut u8>; SIZES],
    /// The unused part of the current chunk.
    next: Cell<*mut u8>,
    left: Cell<usize>,
}

// SAFETY: a module has one thread.
#[cfg(target_arch = "wasm32")]
unsafe impl Sync for Heap {}

#[cfg(target_arch = "wasm32")]
#[global_allocator]
static HEAP: Heap = Heap::new();

/// Call this at the end of `init`. Every call then allocates from one new chunk, instead of from
/// blocks all over the memory: the host has to restore each page that a call writes.
pub fn prepare() {
    #[cfg(target_arch = "wasm32")]
    {
        HEAP.free.iter().for_each(|list| list.set(null_mut()));
        HEAP.take_chunk();
    }
}

impl Heap {
    #[cfg(any(test, target_arch = "wasm32"))]
    const fn new() -> Heap {
        let free = [const { Cell::new(null_mut()) }; SIZES];
        Heap { free, next: Cell::new(null_mut()), left: Cell::new(0) }
    }

    /// The free list for this layout, unless it is not that of a small block.
    #[inline]
    fn list(&self, layout: Layout) -> Option<&Cell<*mut u8>> {
        self.free.get(layout.size().wrapping_sub(1) / UNIT).filter(|_| layout.align() <= UNIT)
    }

    #[cold]
    fn take_chunk(&self) {
        // SAFETY: the size is not zero.
        let chunk = unsafe { System.alloc(CHUNK) };
        self.next.set(chunk);
        self.left.set(if chunk.is_null() { 0 } else { CHUNK.size() });
    }
}

// SAFETY: a small block is a part of a chunk that is never freed, so it stays valid. It is aligned,
// because chunks and all sizes are multiples of `UNIT`. It is handed out again only after
// `dealloc`, whose layout selects the same list as that of `alloc`.
unsafe impl GlobalAlloc for Heap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are those that `System` needs.
        let Some(list) = self.list(layout) else { return unsafe { System.alloc(layout) } };
        let block = list.get();
        if !block.is_null() {
            // SAFETY: `dealloc` wrote an address there.
            list.set(unsafe { block.cast::<*mut u8>().read() });
            return block;
        }
        let size = layout.size().next_multiple_of(UNIT);
        if self.left.get() < size {
            self.take_chunk();
        }
        let (block, Some(left)) = (self.next.get(), self.left.get().checked_sub(size)) else {
            return null_mut();
        };
        self.next.set(block.wrapping_add(size));
        self.left.set(left);
        block
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        match self.list(layout) {
            // SAFETY: the block is unused, aligned, and has at least `UNIT` bytes.
            Some(list) => unsafe { block.cast::<*mut u8>().write(list.replace(block)) },
            // SAFETY: a block of this layout came from `System`.
            None => unsafe { System.dealloc(block, layout) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_aligned_and_do_not_overlap() {
        let (heap, mut live) = (Heap::new(), Vec::new());
        for at in 0..6_000_usize {
            let layout = Layout::from_size_align(1 + at * 37 % 1_100, 1 << (at % 7)).unwrap();
            // SAFETY: the size is not zero, and the block is only used until it is freed.
            unsafe {
                let block = heap.alloc(layout);
                assert!(!block.is_null() && block.addr().is_multiple_of(layout.align()));
                block.write_bytes(at as u8, layout.size());
                live.push((block, layout, at as u8));
                while live.len() > 1_000 || (at == 5_999 && !live.is_empty()) {
                    let (block, layout, byte) = live.swap_remove(at * 31 % live.len());
                    let bytes = std::slice::from_raw_parts(block, layout.size());
                    assert!(bytes.iter().all(|found| *found == byte));
                    heap.dealloc(block, layout);
                }
            }
        }
    }
}
