//! A custom backend for versions 0.3 and 0.4 of the `getrandom` crate, which has none of its own
//! for this target. Many crates depend on it, if only to seed a hash table. `instarctl module
//! build` selects this backend with `--cfg getrandom_backend="custom"`.
//!
//! The bytes come from [`context::random`], so they are not secret.

use std::num::NonZeroI32;

use crate::context;

/// The error type has the layout of `getrandom::Error`. Naming that type would make every module
/// depend on the crate, and would still match only one of the two versions.
///
/// # Safety
///
/// `buffer` must be valid for writing `length` bytes, which `getrandom` guarantees.
#[unsafe(no_mangle)]
unsafe fn __getrandom_v03_custom(buffer: *mut u8, length: usize) -> Result<(), NonZeroI32> {
    let bytes = context::random(length);
    // SAFETY: the caller provides `length` writable bytes, and `bytes` is a new allocation of that
    // length. The buffer may be uninitialised, so no slice is made of it.
    unsafe { buffer.copy_from_nonoverlapping(bytes.as_ptr(), length) };
    Ok(())
}
