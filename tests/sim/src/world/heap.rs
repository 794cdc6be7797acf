//! An allocator that counts the heap of each member's process. The memory of guests is mapped by
//! wasmtime, and has its own limits.

#![expect(unsafe_code, reason = "an allocator")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use super::{MEMBER_HOSTS, libc_calls};

/// Precedes each allocation.
#[derive(Clone, Copy)]
struct Owner {
    /// `MEMBER_HOSTS` or more if the allocation is not counted.
    host: u32,
    process: u32,
}

#[derive(Clone, Copy)]
struct Heap {
    /// Counts the processes of the host.
    process: u32,
    bytes: usize,
}

thread_local! {
    static HEAPS: [Cell<Heap>; MEMBER_HOSTS] =
        const { [const { Cell::new(Heap { process: 0, bytes: 0 }) }; MEMBER_HOSTS] };
    static IS_COUNTING: Cell<bool> = const { Cell::new(true) };
}

/// The bytes that a host's process has allocated and not freed.
pub fn bytes(host: usize) -> usize {
    HEAPS.with(|heaps| heaps[host].get().bytes)
}

/// Starts to count for a host's next process.
pub fn reset(host: usize) {
    HEAPS.with(|heaps| heaps[host].update(|it| Heap { process: it.process + 1, bytes: 0 }));
}

/// Runs code of the simulator whose allocations are not the member's. It must not block.
pub fn uncounted<T>(work: impl FnOnce() -> T) -> T {
    let was_counting = IS_COUNTING.replace(false);
    let result = work();
    IS_COUNTING.set(was_counting);
    result
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The layout with an `Owner` in front, and the offset of the caller's part.
fn with_owner(layout: Layout) -> Option<(Layout, usize)> {
    Layout::new::<Owner>().extend(layout).ok()
}

// SAFETY: each block is the system's, with the caller's size and alignment after a header.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some((whole, offset)) = with_owner(layout) else { return std::ptr::null_mut() };
        // SAFETY: the size is not zero.
        let block = unsafe { System.alloc(whole) };
        if block.is_null() {
            return block;
        }
        let host = libc_calls::current_host().filter(|_| IS_COUNTING.get());
        let host = host.unwrap_or(MEMBER_HOSTS);
        let process = HEAPS.with(|heaps| {
            let Some(heap) = heaps.get(host) else { return 0 };
            heap.update(|it| Heap { bytes: it.bytes + layout.size(), ..it });
            heap.get().process
        });
        // SAFETY: the block starts with room for an `Owner`, and `offset` is within it.
        unsafe {
            block.cast::<Owner>().write(Owner { host: host as u32, process });
            block.add(offset)
        }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let Some((whole, offset)) = with_owner(layout) else { return };
        // SAFETY: `alloc` returned the pointer for the same layout.
        let owner = unsafe {
            let block = pointer.sub(offset);
            let owner = block.cast::<Owner>().read();
            System.dealloc(block, whole);
            owner
        };
        HEAPS.with(|heaps| {
            let heap = heaps.get(owner.host as usize);
            if let Some(heap) = heap.filter(|heap| heap.get().process == owner.process) {
                heap.update(|it| Heap { bytes: it.bytes.saturating_sub(layout.size()), ..it });
            }
        });
    }
}
