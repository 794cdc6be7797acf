//! Replaces `memcpy`, `memmove` and `memcmp` in the static server for x86-64.
//!
//! musl starts every copy with a string instruction, which is slow for short ones, and it compares and
//! copies backwards byte by byte. That costs the server a tenth or more of its CPU time.
//!
//! Invariants:
//! - No function touches a byte outside the ranges that it is given.
//! - No function calls one that it replaces. `no_builtins` keeps the compiler from turning a loop into such a
//!   call. Unoptimised code has them anyway, so a build with debug assertions keeps musl's functions.

#![cfg(target_arch = "x86_64")]
#![no_builtins]
#![allow(unsafe_code, reason = "these are functions of the C library")]

use std::arch::asm;
use std::arch::x86_64::__m128i;
use std::ffi::c_void;
use std::mem::MaybeUninit;

/// What is copied may be padding, which has no value.
type Block = MaybeUninit<[__m128i; 2]>;
const BLOCK: usize = size_of::<Block>();
const WORD: usize = size_of::<u64>();
/// From this length on, `rep movsb` is faster than a loop, unless the ranges overlap.
const LONG: usize = 1024;

/// musl's `memmove` needs the object file of its `memcpy`, so this cannot be replaced alone.
///
/// # Safety
/// As for [`memmove`].
#[cfg_attr(all(target_env = "musl", not(debug_assertions)), unsafe(no_mangle))]
pub unsafe extern "C" fn memcpy(
    to: *mut c_void,
    from: *const c_void,
    length: usize,
) -> *mut c_void {
    // SAFETY: the conditions are the same.
    unsafe { copy(to.cast(), from.cast(), length).cast() }
}

/// # Safety
/// `from` must be readable and `to` writable for `length` bytes.
#[cfg_attr(all(target_env = "musl", not(debug_assertions)), unsafe(no_mangle))]
pub unsafe extern "C" fn memmove(
    to: *mut c_void,
    from: *const c_void,
    length: usize,
) -> *mut c_void {
    // SAFETY: the conditions are the same.
    unsafe { copy(to.cast(), from.cast(), length).cast() }
}

#[inline(always)]
unsafe fn copy(to: *mut u8, from: *const u8, length: usize) -> *mut u8 {
    // SAFETY: each arm has the lengths that its function needs. The ABI clears the direction flag.
    unsafe {
        match length {
            LONG.. if to.addr().abs_diff(from.addr()) >= length => asm!(
                "rep movsb",
                inout("rdi") to => _, inout("rsi") from => _, inout("rcx") length => _,
                options(nostack, preserves_flags),
            ),
            65.. if to.addr().wrapping_sub(from.addr()) < length => {
                copy_backwards(to, from, length)
            }
            65.. => copy_forwards(to, from, length),
            32.. => copy_ends::<Block>(to, from, length),
            16.. => copy_ends::<__m128i>(to, from, length),
            8.. => copy_ends::<u64>(to, from, length),
            4.. => copy_ends::<u32>(to, from, length),
            2.. => copy_ends::<u16>(to, from, length),
            1 => copy_ends::<u8>(to, from, length),
            0 => {}
        }
    }
    to
}

/// musl's `bcmp` calls this.
///
/// # Safety
/// Both must be readable for `length` bytes.
#[cfg_attr(all(target_env = "musl", not(debug_assertions)), unsafe(no_mangle))]
pub unsafe extern "C" fn memcmp(left: *const c_void, right: *const c_void, length: usize) -> i32 {
    let left = left.cast::<u8>();
    let right = right.cast::<u8>();
    // SAFETY: each read ends at `length` or before.
    unsafe {
        let mut at = 0;
        while length - at >= WORD {
            let (ours, theirs) = (read::<u64>(left, at), read::<u64>(right, at));
            if ours != theirs {
                return if u64::from_be(ours) < u64::from_be(theirs) { -1 } else { 1 };
            }
            at += WORD;
        }
        while at < length {
            let (ours, theirs) = (read::<u8>(left, at), read::<u8>(right, at));
            if ours != theirs {
                return i32::from(ours) - i32::from(theirs);
            }
            at += 1;
        }
    }
    0
}

/// For one to two times the size of `T`.
unsafe fn copy_ends<T>(to: *mut u8, from: *const u8, length: usize) {
    let last_at = length - size_of::<T>();
    // SAFETY: both values lie within `length`.
    unsafe {
        let (first, last) =
            (read::<MaybeUninit<T>>(from, 0), read::<MaybeUninit<T>>(from, last_at));
        write(to, 0, first);
        write(to, last_at, last);
    }
}

/// For at least a block. The last is read first, because the loop may overwrite it.
unsafe fn copy_forwards(to: *mut u8, from: *const u8, length: usize) {
    let last_at = length - BLOCK;
    // SAFETY: no block starts after `last_at`.
    unsafe {
        let last = read::<Block>(from, last_at);
        let mut at = 0;
        while at < last_at {
            write(to, at, read::<Block>(from, at));
            at += BLOCK;
        }
        write(to, last_at, last);
    }
}

/// The same from the end, for a destination that starts within the source.
unsafe fn copy_backwards(to: *mut u8, from: *const u8, length: usize) {
    // SAFETY: each block ends at `length` or before.
    unsafe {
        let first = read::<Block>(from, 0);
        let mut at = length;
        while at > BLOCK {
            at -= BLOCK;
            write(to, at, read::<Block>(from, at));
        }
        write(to, 0, first);
    }
}

unsafe fn read<T>(from: *const u8, at: usize) -> T {
    // SAFETY: the caller has checked the bounds.
    unsafe { from.add(at).cast::<T>().read_unaligned() }
}

unsafe fn write<T>(to: *mut u8, at: usize, value: T) {
    // SAFETY: the caller has checked the bounds.
    unsafe { to.add(at).cast::<T>().write_unaligned(value) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(length: usize) -> Vec<u8> {
        (0..length).map(|at| (at % 251) as u8).collect()
    }

    #[test]
    fn copy_of_any_length_and_overlap_equals_the_standard_one() {
        for length in (0..200).chain([LONG - 1, LONG, LONG + 1, 2 * LONG + 7]) {
            let from = length + BLOCK;
            let original = pattern(3 * from);
            for to in 0..=2 * from {
                let (mut expected, mut found) = (original.clone(), original.clone());
                expected.copy_within(from..from + length, to);
                let start = found.as_mut_ptr();
                // SAFETY: `copy_within` has accepted the same ranges.
                let returned =
                    unsafe { memcpy(start.add(to).cast(), start.add(from).cast(), length) };
                assert_eq!(returned.cast(), start.wrapping_add(to));
                assert!(found == expected, "{length} bytes from {from} to {to}");
            }
        }
    }

    #[test]
    fn first_difference_within_the_length_decides() {
        for at in 0..40 {
            let (mut low, mut high) = (pattern(41), pattern(41));
            low[at..at + 2].copy_from_slice(&[0x7f, 0xff]);
            high[at..at + 2].copy_from_slice(&[0x80, 0x00]);
            for length in 0..=low.len() {
                for (left, right) in [(&low, &high), (&high, &low)] {
                    // SAFETY: both have at least that length.
                    let found =
                        unsafe { memcmp(left.as_ptr().cast(), right.as_ptr().cast(), length) };
                    assert_eq!(found.cmp(&0), left[..length].cmp(&right[..length]), "{at}");
                }
            }
        }
    }
}
