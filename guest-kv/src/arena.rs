//! The component's allocator: a static arena in the instance's initial memory, with the system
//! allocator as fallback.
//!
//! An instance that grows its memory is not reused for another batch, and the host unmaps the extra
//! memory. That is two address space changes, each of which involves every CPU. The system
//! allocator grows memory on its first allocation, which made an unbatched put 10% more expensive.
//!
//! Every page that an instance dirties must be zeroed when the instance is dropped, so freed blocks
//! are reused first: a batch of 100 puts dirties no more pages than one put.
//!
//! Invariant: each arena allocation is a block whose size is a power of two and never changes.

#![allow(unsafe_code, reason = "a global allocator requires unsafe code")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::{Cell, UnsafeCell};
use std::ptr;

/// Enough for a batch of the largest typical puts. Zero-initialised, so it adds nothing to the
/// component's size.
const ARENA_BYTES: usize = 512 << 10;
/// The smallest block size, and the alignment of every block.
const BLOCK_BYTES_MIN: usize = 16;
/// The number of size classes, doubling up to 64 KiB. Larger allocations go to the system
/// allocator.
const CLASSES: usize = 13;

#[cfg(all(target_arch = "wasm32", any(feature = "component", feature = "allocator")))]
#[global_allocator]
static ALLOCATOR: Arena = Arena::new();

#[repr(align(16))]
struct Memory(UnsafeCell<[u8; ARENA_BYTES]>);

struct Arena {
    memory: Memory,
    /// Bytes at the start of the arena that have been split into blocks.
    used: Cell<usize>,
    /// The head of each class's free list. A free block stores a pointer to the next; null ends the
    /// list.
    free: [Cell<*mut u8>; CLASSES],
}

// SAFETY: a Wasm instance is single-threaded.
unsafe impl Sync for Arena {}

/// The smallest size class that fits `layout`, or `None` if it needs the system allocator.
fn class_of(layout: Layout) -> Option<usize> {
    let blocks = layout.size().div_ceil(BLOCK_BYTES_MIN).max(1);
    let class = blocks.next_power_of_two().trailing_zeros() as usize;
    (class < CLASSES && layout.align() <= BLOCK_BYTES_MIN).then_some(class)
}

impl Arena {
    #[cfg(all(target_arch = "wasm32", any(feature = "component", feature = "allocator")))]
    const fn new() -> Self {
        Self {
            memory: Memory(UnsafeCell::new([0; ARENA_BYTES])),
            used: Cell::new(0),
            free: [const { Cell::new(ptr::null_mut()) }; CLASSES],
        }
    }

    fn start(&self) -> *mut u8 {
        self.memory.0.get().cast()
    }

    fn contains(&self, allocation: *mut u8) -> bool {
        allocation.addr().wrapping_sub(self.start().addr()) < ARENA_BYTES
    }

    /// Returns an unused block, or `None` if the arena is full.
    fn take(&self, class: usize) -> Option<*mut u8> {
        let free = self.free[class].get();
        if !free.is_null() {
            // SAFETY: `dealloc` stored the next pointer in the free block.
            self.free[class].set(unsafe { free.cast::<*mut u8>().read() });
            return Some(free);
        }
        let begin = self.used.get();
        let end = begin + (BLOCK_BYTES_MIN << class);
        (end <= ARENA_BYTES).then(|| {
            self.used.set(end);
            // SAFETY: the block ends within the arena.
            unsafe { self.start().add(begin) }
        })
    }
}

// SAFETY: blocks are disjoint, aligned and large enough for their layout. Any pointer outside the
// arena came from the system allocator.
unsafe impl GlobalAlloc for Arena {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match class_of(layout).and_then(|class| self.take(class)) {
            Some(block) => block,
            // SAFETY: the caller upholds the same contract.
            None => unsafe { System.alloc(layout) },
        }
    }

    unsafe fn dealloc(&self, allocation: *mut u8, layout: Layout) {
        match class_of(layout).filter(|_| self.contains(allocation)) {
            // SAFETY: the block is no longer in use, and every block can hold a pointer.
            Some(class) => unsafe {
                allocation.cast::<*mut u8>().write(self.free[class].replace(allocation));
            },
            // SAFETY: a pointer outside the arena came from the system allocator.
            None => unsafe { System.dealloc(allocation, layout) },
        }
    }

    unsafe fn realloc(&self, allocation: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !self.contains(allocation) {
            // SAFETY: a pointer outside the arena came from the system allocator.
            return unsafe { System.realloc(allocation, layout, size) };
        }
        // SAFETY: the caller guarantees that `size` is valid for this alignment.
        let wanted = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        if class_of(wanted) == class_of(layout) {
            return allocation;
        }
        // SAFETY: as above, and the old and new allocations do not overlap.
        unsafe {
            let moved = self.alloc(wanted);
            if !moved.is_null() {
                ptr::copy_nonoverlapping(allocation, moved, layout.size().min(size));
                self.dealloc(allocation, layout);
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Boxed because an arena is too large for the stack.
    fn arena() -> Box<Arena> {
        // SAFETY: all zeroes is a valid, empty arena.
        unsafe { Box::new_zeroed().assume_init() }
    }

    fn layout(size: usize, align: usize) -> Layout {
        Layout::from_size_align(size, align).expect("valid layout")
    }

    #[test]
    fn allocations_are_aligned_and_disjoint() {
        let arena = arena();
        let mut ends = arena.start().addr();
        for (size, align) in [(1, 1), (8, 8), (3, 2), (100, 16), (17, 4), (7, 4)] {
            // SAFETY: no layout is zero-sized.
            let allocation = unsafe { arena.alloc(layout(size, align)) }.addr();
            assert!(allocation % align == 0 && allocation >= ends, "{size} {align}");
            ends = allocation + size;
        }
    }

    #[test]
    fn freed_blocks_are_reused() {
        let arena = arena();
        // SAFETY: each allocation is used with its own layout, and never after it is freed.
        unsafe {
            let [first, second] = [(); 2].map(|()| arena.alloc(layout(100, 8)));
            arena.dealloc(first, layout(100, 8));
            arena.dealloc(second, layout(100, 8));
            assert_ne!(arena.alloc(layout(20, 8)), second, "different size class");
            assert_eq!(arena.alloc(layout(128, 8)), second);
            assert_eq!(arena.alloc(layout(65, 1)), first);
            assert!(arena.alloc(layout(100, 8)) > second);
        }
    }

    #[test]
    fn realloc_stays_in_place_within_size_class() {
        let arena = arena();
        // SAFETY: each allocation is used with its own layout, and never after it is freed.
        unsafe {
            let first = arena.alloc(layout(20, 8));
            first.write(7);
            assert_eq!(arena.realloc(first, layout(20, 8), 32), first);
            let moved = arena.realloc(first, layout(32, 8), 33);
            assert!(moved > first && moved.read() == 7);
            assert_eq!(arena.alloc(layout(32, 8)), first);
        }
    }

    #[test]
    fn falls_back_to_system_allocator() {
        let arena = arena();
        let largest = layout(BLOCK_BYTES_MIN << (CLASSES - 1), 1);
        // SAFETY: each allocation is used with its own layout, and never after it is freed.
        unsafe {
            let aligned = arena.alloc(layout(8, 64));
            assert!(!arena.contains(aligned));
            arena.dealloc(aligned, layout(8, 64));
            let within = arena.alloc(largest);
            within.write(7);
            let moved = arena.realloc(within, largest, largest.size() + 1);
            assert!(arena.contains(within) && !arena.contains(moved) && moved.read() == 7);
            arena.dealloc(moved, layout(largest.size() + 1, 1));
            for _ in 0..ARENA_BYTES / largest.size() {
                assert!(arena.contains(arena.alloc(largest)));
            }
            let beyond = arena.alloc(largest);
            assert!(!arena.contains(beyond));
            arena.dealloc(beyond, largest);
        }
    }
}
