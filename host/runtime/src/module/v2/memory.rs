//! The size of a version 2 module's memory.
//!
//! A memory cannot shrink, but a call's growth must be undone. An instance therefore has all the
//! memory that it may use from the start, and the module sees the size in a global. With
//! [`Ruleset::Bounded`], the pages beyond that size are inaccessible, so that a load or store there
//! traps without any added instruction. Bulk instructions run in the host, and are checked first.
//! The interpreter cannot catch such a fault. There the memory really grows, and the instance is
//! dropped after a call that has grown it.
//!
//! Invariant: the host accesses only the first `State::memory_bytes` of the memory. Anything else
//! would be a segmentation fault. The rest is zero.

use rustix::mm::{MprotectFlags, mprotect};
use wasmtime::{AsContextMut, Caller, Func, Global, Instance, Memory, Store, Val};

use super::canonical::abort;
use super::instrument::{GROW, MEMORY, PAGE_LIMIT, PAGES};
use super::state::State;
use super::validate::WASM_PAGE_BYTES;
use crate::engine::IS_INTERPRETED;
use crate::engine::fuel::PER_GROWTH;
use crate::engine::ruleset::Ruleset;
use crate::sandbox::spend;
use crate::{CallError, Fault, LocalFailure};

/// Gives a new instance the memory that it may use. Returns it, and the global with its size.
pub(super) fn set_up(
    instance: &Instance,
    store: &mut Store<State>,
    limit_bytes: usize,
    ruleset: Ruleset,
) -> Result<(Memory, Global), CallError> {
    let memory = instance.get_memory(&mut *store, MEMORY).ok_or(LocalFailure::Broken)?;
    let pages = instance.get_global(&mut *store, PAGES).ok_or(LocalFailure::Broken)?;
    let (limit_pages, initial_bytes) = (limit_bytes / WASM_PAGE_BYTES, memory.data_size(&*store));
    let Some(missing) = (limit_pages as u64).checked_sub(memory.size(&*store)) else {
        return Err(Fault::out_of_memory(initial_bytes as u64, limit_bytes as u64).into());
    };
    if !IS_INTERPRETED || ruleset == Ruleset::Original {
        add_pages(&mut *store, memory, missing)?;
    }
    store.data_mut().limit_bytes = limit_pages * WASM_PAGE_BYTES;
    store.data_mut().memory_bytes = memory.data_size(&*store);
    let (name, value) = match ruleset {
        Ruleset::Original => (PAGE_LIMIT, Val::I64(limit_pages as i64)),
        Ruleset::Bounded => {
            resize(&mut *store, memory, initial_bytes)?;
            let grow = move |caller: Caller<'_, State>, delta: u32, maximum: u32| {
                grow(caller, memory, pages, delta, maximum)
            };
            (GROW, Func::wrap(&mut *store, grow).into())
        }
    };
    let global = instance.get_global(&mut *store, name).ok_or(LocalFailure::Broken)?;
    global.set(store, value).map_err(|_| LocalFailure::Broken)?;
    Ok((memory, pages))
}

fn add_pages(store: impl AsContextMut, memory: Memory, pages: u64) -> Result<(), LocalFailure> {
    let grown = memory.grow(store, pages);
    grown.map(drop).map_err(|error| LocalFailure::Resources(format!("{error:#}")))
}

/// `memory.grow`. Beyond the module's own `maximum` it fails as WebAssembly specifies. Beyond the
/// operator's limit it ends the call, with a message that names the limit.
fn grow(
    mut caller: Caller<'_, State>,
    memory: Memory,
    pages: Global,
    delta: u32,
    maximum: u32,
) -> wasmtime::Result<u32> {
    let before = (caller.data().memory_bytes / WASM_PAGE_BYTES) as u32;
    let Some(after) = before.checked_add(delta).filter(|after| *after <= maximum) else {
        return Ok(u32::MAX);
    };
    let (wanted, limit) = (after as usize * WASM_PAGE_BYTES, caller.data().limit_bytes);
    if wanted > limit {
        return Err(abort(Fault::out_of_memory(wanted as u64, limit as u64)));
    }
    if delta > 0 {
        spend(&mut caller.as_context_mut(), PER_GROWTH)?;
        resize(&mut caller, memory, wanted).map_err(abort)?;
        pages.set(&mut caller, Val::I64(after.into()))?;
    }
    Ok(before)
}

/// Makes exactly the first `bytes` of the memory accessible.
#[expect(
    unsafe_code,
    reason = "Wasmtime cannot shrink a memory. The alternatives are a new instance after each \
     call that grows it, or a comparison before each load and store."
)]
pub(super) fn resize(
    mut store: impl AsContextMut<Data = State>,
    memory: Memory,
    bytes: usize,
) -> Result<(), LocalFailure> {
    let mut store = store.as_context_mut();
    let before = store.data().memory_bytes;
    if bytes == before {
        return Ok(());
    }
    if IS_INTERPRETED {
        let missing = bytes.checked_sub(before).ok_or(LocalFailure::Broken)?;
        add_pages(&mut store, memory, (missing / WASM_PAGE_BYTES) as u64)?;
        store.data_mut().memory_bytes = bytes;
        return Ok(());
    }
    if bytes.max(before) > memory.data_size(&store) || !bytes.is_multiple_of(WASM_PAGE_BYTES) {
        return Err(LocalFailure::Broken);
    }
    let access = if bytes > before {
        MprotectFlags::READ | MprotectFlags::WRITE
    } else {
        MprotectFlags::empty()
    };
    let start = memory.data_ptr(&store).wrapping_add(bytes.min(before));
    // SAFETY: the range is whole pages of this memory's own mapping, which never moves or grows
    // after `set_up`, and the store is borrowed exclusively. Wasmtime turns the guest's faults anywhere in
    // that mapping into traps, and the host keeps to `memory_bytes`.
    unsafe { mprotect(start.cast(), bytes.abs_diff(before), access) }
        .map_err(|error| LocalFailure::Resources(format!("cannot resize a memory: {error}")))?;
    store.data_mut().memory_bytes = bytes;
    Ok(())
}
