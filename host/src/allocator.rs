//! The global allocator: mimalloc, behind a small per-thread cache of recently freed blocks.
//!
//! mimalloc hands out every free block of a page before it reuses one that was just freed. A thread
//! that wakes for one request, allocates a hundred times and frees everything would walk through
//! megabytes and miss the CPU cache each time. With this cache it gets the same blocks again.
//!
//! Invariants:
//! - A block of a size class has the full size of that class, regardless of the requested size.
//! - A thread keeps at most `limits::KEPT_CLASS_BYTES` per class, and nothing after it exits.

#![expect(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::{self, NonNull};

use instar_config::limits::KEPT_CLASS_BYTES;
use libmimalloc_sys::{mi_free, mi_malloc, mi_zalloc};
use mimalloc::MiMalloc;

#[cfg(test)]
mod tests;

/// Class sizes are multiples of this, which is also the alignment of `mi_malloc`
/// (`MI_MAX_ALIGN_SIZE`). An explicit alignment request would often make mimalloc use the next
/// larger size.
const GRAIN_BYTES: usize = 16;
/// mimalloc's own size classes, so rounding up to them wastes nothing.
const CLASS_BYTES: [u16; 32] = [
    16, 32, 48, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320, 384, 448, 512, 640, 768, 896, 1024,
    1280, 1536, 1792, 2048, 2560, 3072, 3584, 4096, 5120, 6144, 7168, 8192,
];
const LARGEST_GRAINS: usize = CLASS_BYTES[CLASS_BYTES.len() - 1] as usize / GRAIN_BYTES;
/// The smallest class for each size in grains.
static CLASSES: [Class; LARGEST_GRAINS + 1] = {
    let (mut classes, mut grains, mut class) = ([Class(0); _], 0, 0);
    while grains < classes.len() {
        if grains * GRAIN_BYTES > CLASS_BYTES[class] as usize {
            class += 1;
        }
        classes[grains] = Class(class as u8);
        grains += 1;
    }
    classes
};

thread_local! {
    static KEPT: Kept = const { Kept([const { Stack::new() }; _]) };
}

pub struct Allocator;

// SAFETY: every block comes from mimalloc, has at least the requested size and alignment, and has
// one owner: a caller or a stack.
unsafe impl GlobalAlloc for Allocator {
    // Neither this nor `dealloc` may be inlined. A guest call can be suspended on one thread and
    // resumed on another, and the compiler would keep the first thread's thread-local address.
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(class) = Class::of(layout) else {
            // SAFETY: the caller guarantees a valid layout.
            return unsafe { MiMalloc.alloc(layout) };
        };
        match KEPT.try_with(|kept| kept.pop(class)) {
            Ok(Some(block)) => block.as_ptr(),
            // SAFETY: `mi_malloc` accepts any size.
            _ => unsafe { mi_malloc(class.bytes()).cast() },
        }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller gives up a block that was allocated for this layout.
        unsafe {
            let keep = |class| KEPT.try_with(|kept| kept.push(class, block)) == Ok(true);
            if !Class::of(layout).is_some_and(keep) {
                mi_free(block.cast());
            }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe {
            match Class::of(layout) {
                Some(class) => mi_zalloc(class.bytes()).cast(),
                None => MiMalloc.alloc_zeroed(layout),
            }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
        // SAFETY: the caller guarantees the block and both layouts. The copy is limited to the
        // smaller size.
        unsafe {
            let new_layout = Layout::from_size_align_unchecked(new_bytes, layout.align());
            match (Class::of(layout), Class::of(new_layout)) {
                (None, None) => MiMalloc.realloc(block, layout, new_bytes),
                (old, new) if old == new => block,
                _ => {
                    let moved = self.alloc(new_layout);
                    if !moved.is_null() {
                        ptr::copy_nonoverlapping(block, moved, layout.size().min(new_bytes));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

/// A size class: an index into `CLASS_BYTES`.
#[derive(Clone, Copy, PartialEq)]
struct Class(u8);

impl Class {
    /// `None` if the size or the alignment is too large.
    fn of(layout: Layout) -> Option<Self> {
        let class = CLASSES.get(layout.size().div_ceil(GRAIN_BYTES))?;
        (layout.align() <= GRAIN_BYTES).then_some(*class)
    }

    fn bytes(self) -> usize {
        CLASS_BYTES[usize::from(self.0)].into()
    }
}

/// One thread's cached blocks, by class.
struct Kept([Stack; CLASS_BYTES.len()]);

/// An intrusive stack of free blocks: each starts with the address of the next.
struct Stack {
    top: Cell<*mut u8>,
    bytes: Cell<usize>,
}

impl Stack {
    const fn new() -> Self {
        Self { top: Cell::new(ptr::null_mut()), bytes: Cell::new(0) }
    }
}

impl Kept {
    fn pop(&self, class: Class) -> Option<NonNull<u8>> {
        let stack = &self.0[usize::from(class.0)];
        let block = NonNull::new(stack.top.get())?;
        // SAFETY: `push` wrote the address there, and the block has been unused since.
        stack.top.set(unsafe { block.cast().read() });
        stack.bytes.update(|bytes| bytes - class.bytes());
        Some(block)
    }

    /// Caches a block. Returns false if the stack is full.
    ///
    /// # Safety
    ///
    /// The block must be of this class and no longer in use.
    unsafe fn push(&self, class: Class, block: *mut u8) -> bool {
        let stack = &self.0[usize::from(class.0)];
        let bytes = stack.bytes.get() + class.bytes();
        if bytes > KEPT_CLASS_BYTES {
            return false;
        }
        // SAFETY: a grain is large and aligned enough for a pointer.
        unsafe { block.cast::<*mut u8>().write(stack.top.replace(block)) };
        stack.bytes.set(bytes);
        true
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        for class in (0..CLASS_BYTES.len() as u8).map(Class) {
            while let Some(block) = self.pop(class) {
                // SAFETY: the block comes from mimalloc and has no other owner.
                unsafe { mi_free(block.as_ptr().cast()) };
            }
        }
    }
}
