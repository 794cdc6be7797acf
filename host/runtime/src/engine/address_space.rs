//! Chooses how guests' memories are laid out, by the address space that the process has.
//!
//! Normally each memory reserves 4 GiB, so that code needs no bounds checks, and pools reserve their
//! slots at the start: about 1,100 GiB in all. Where that is not available, a memory reserves little
//! more than its size, code checks each access, and there are no pools.
//!
//! Invariant: the layout changes no result. Fuel is counted by code that both share, and so is the
//! stack, except under `Ruleset::Original`: see [`original_stack_bytes`].

use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit};
use wasmtime::Config;

/// What the pools and the instances of the greatest number of modules reserve, with a margin.
const AMPLE_BYTES: u64 = 4 << 40;
/// Stack size for guest code under `Ruleset::Original`. The recursion depth that fits depends on the
/// generated code, and so on the engine version and the CPU architecture
/// ([`instar_config::Rules::pins_architecture`]), and slightly on the host's own frames.
pub(super) const GUEST_STACK_BYTES: usize = 512 << 10;
/// Covers the offsets of most loads and stores, which then share one check.
const GUARD_BYTES: u64 = 64 << 10;

/// Whether the process has too little address space for the normal layout.
pub(crate) fn is_small() -> bool {
    static IS_SMALL: LazyLock<bool> = LazyLock::new(|| {
        // The kernel places stacks near the top of the address space.
        let local = 0_u8;
        let top = std::ptr::from_ref(&local).addr() as u64;
        top.min(getrlimit(Resource::As).current.unwrap_or(u64::MAX)) < AMPLE_BYTES
    });
    *IS_SMALL
}

/// Bounds checks change the size of frames, and so the depth at which the native stack overflows. A
/// member with them therefore gets half the stack, and takes an overflow for a failure of its own. A
/// call that succeeds there succeeds on the other members too.
pub(super) fn original_stack_bytes() -> usize {
    if is_small() { GUEST_STACK_BYTES / 2 } else { GUEST_STACK_BYTES }
}

/// Makes a memory reserve its size and `growth_bytes`. It moves when it outgrows that.
pub(super) fn reserve_little(config: &mut Config, growth_bytes: usize) -> &mut Config {
    config
        .memory_reservation(0)
        .memory_reservation_for_growth(growth_bytes as u64)
        .memory_guard_size(GUARD_BYTES)
        .memory_may_move(true)
}
