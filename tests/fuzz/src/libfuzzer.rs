//! Runs a target under libFuzzer, and limits the size of its allocations. libFuzzer's own limit
//! needs a sanitizer, which the stable toolchain lacks.

#![allow(unsafe_code, reason = "it calls a C interface, and wraps the allocator")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::ffi::{CString, c_char, c_int};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::targets::Target;

/// Above every fixed buffer and every input. More means that a claimed length was trusted.
const ALLOCATION_BYTES: usize = 8 << 20;

static TARGET: OnceLock<&Target> = OnceLock::new();

#[global_allocator]
static ALLOCATOR: Allocator = Allocator { largest: AtomicUsize::new(0) };

struct Allocator {
    largest: AtomicUsize,
}

// SAFETY: all calls are passed to the system's allocator unchanged.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.largest.fetch_max(layout.size(), Ordering::Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Checks one input. Returns whether the parser accepted it.
pub fn check(target: &Target, input: &[u8]) -> bool {
    ALLOCATOR.largest.store(0, Ordering::Relaxed);
    let is_accepted = (target.check)(input);
    let largest = ALLOCATOR.largest.load(Ordering::Relaxed);
    assert!(largest <= ALLOCATION_BYTES, "an allocation of {largest} bytes");
    is_accepted
}

/// Fuzzes until libFuzzer ends the process.
pub fn run<'a>(
    target: &'static Target,
    arguments: impl Iterator<Item = &'a String>,
) -> Result<(), String> {
    TARGET.get_or_init(|| target);
    // libFuzzer saves the input on an abort. This includes panics that the product would catch.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
    let arguments = arguments.map(|argument| CString::new(argument.as_str()));
    let arguments = arguments.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
    let pointers: Vec<_> = arguments.iter().map(|argument| argument.as_ptr()).collect();
    let (mut count, mut pointers) = (pointers.len() as c_int, pointers.as_ptr());
    let driver = DRIVER.ok_or("built without libFuzzer: use `cargo xtask fuzz`")?;
    // SAFETY: the arguments outlive the call, and libFuzzer does not write to them.
    match unsafe { driver(&mut count, &mut pointers, on_input) } {
        0 => Ok(()),
        status => Err(format!("libFuzzer ended with status {status}")),
    }
}

unsafe extern "C" fn on_input(bytes: *const u8, length: usize) -> c_int {
    // SAFETY: libFuzzer passes an allocation of this length, also if that is zero.
    let input = unsafe { std::slice::from_raw_parts(bytes, length) };
    check(TARGET.get().expect("`run` has set the target"), input);
    0
}

type OnInput = unsafe extern "C" fn(*const u8, usize) -> c_int;
type Driver = unsafe extern "C" fn(*mut c_int, *mut *const *const c_char, OnInput) -> c_int;

const DRIVER: Option<Driver> = cfg_select! {
    fuzzing => Some(LLVMFuzzerRunDriver),
    _ => None,
};

#[cfg(fuzzing)]
unsafe extern "C" {
    fn LLVMFuzzerRunDriver(count: *mut c_int, all: *mut *const *const c_char, on: OnInput)
    -> c_int;
}
