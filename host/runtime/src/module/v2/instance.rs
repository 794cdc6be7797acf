//! An instance of an instrumented module: running it, and returning it to a [`Snapshot`].
//!
//! Invariant: outside the blocks in the dirty map, the memory equals the last snapshot that was
//! taken or restored. A trap does not break this, so an instance can be reset after one.

use std::sync::Arc;

use wasmtime::{AsContextMut, Global, InstancePre, Store, Trap, Val};

use super::canonical::Guest;
use super::exports::{Exports, find};
use super::instrument::{BLOCK_BYTES, DIRTY_MAP, GLOBAL_PREFIX, OVERHANG_BYTES};
use super::state::{Call, Handles, State};
use super::validate::WASM_PAGE_BYTES;
use super::{memory, wasi};
use crate::engine::IS_INTERPRETED;
use crate::engine::fuel::PER_DIRTY_BLOCK;
use crate::engine::meter::{COUNTER_EXPORT, fuel_of};
use crate::engine::ruleset::Ruleset;
use crate::engine::stack::GuestStack;
use crate::sandbox::{Metered, classify_trap};
use crate::{Fault, LocalFailure, QueryError, RuntimeError};

/// Most of the dirty map is zero, and is compared this many bytes at a time.
const SCAN_BYTES: usize = 128;

/// Compiled code and its imports.
#[derive(Clone)]
pub(super) struct Linked {
    pub pre: InstancePre<State>,
    pub ruleset: Ruleset,
}

/// The memory and globals of an instance.
pub(super) struct Snapshot {
    /// The start of the memory. The rest is zero.
    memory: Vec<u8>,
    /// The size of its accessible part.
    memory_bytes: usize,
    /// The blocks in which it differs from a new instance's.
    blocks: Vec<usize>,
    globals: Vec<Val>,
}

pub(super) struct Instance {
    store: Store<State>,
    handles: Arc<Handles>,
    exports: Exports,
    /// The module's mutable globals, and `pages`.
    globals: Vec<Global>,
    pages: Global,
    initial_bytes: usize,
    limit_pages: u64,
}

fn lacks_resources(error: &wasmtime::Error) -> LocalFailure {
    LocalFailure::Resources(format!("{error:#}"))
}

impl Instance {
    /// Creates an instance that has run none of its code.
    pub fn new(
        Linked { pre, ruleset }: &Linked,
        memory_bytes: usize,
    ) -> Result<Self, RuntimeError> {
        let mut store = Store::new(pre.module().engine(), State::default());
        let instance = pre.instantiate(&mut store).map_err(|error| {
            // A segment that is out of bounds traps.
            classify_trap(&error, 0).unwrap_or_else(|| lacks_resources(&error).into())
        })?;
        store.data_mut().counter = instance.get_global(&mut store, COUNTER_EXPORT);
        let dirty_map = instance.get_memory(&mut store, DIRTY_MAP).ok_or(LocalFailure::Broken)?;
        let realloc = find(&instance, &mut store, "cabi_realloc")?;
        let exports = Exports::find(&instance, &mut store)?;
        let (memory, pages) = memory::set_up(&instance, &mut store, memory_bytes, *ruleset)?;
        let handles = Arc::new(Handles { memory, dirty_map, realloc });
        store.data_mut().handles = Some(handles.clone());

        let own = instance.exports(&mut store).filter(|it| it.name().starts_with(GLOBAL_PREFIX));
        let mut globals: Vec<Global> = own.filter_map(|it| it.into_global()).collect();
        // The module itself may export a constant under such a name.
        globals.retain(|global| global.ty(&store).mutability().is_var());
        globals.push(pages);

        let limit_pages = (memory_bytes / WASM_PAGE_BYTES) as u64;
        let initial_pages = pages.get(&mut store).i64().ok_or(LocalFailure::Broken)?;
        let initial_bytes = initial_pages as usize * WASM_PAGE_BYTES;
        Ok(Instance { store, handles, exports, globals, pages, initial_bytes, limit_pages })
    }

    /// Runs guest code, and deducts the fuel used from `fuel`.
    pub fn run<T>(
        &mut self,
        call: &mut Call,
        fuel: &mut u64,
        work: impl FnOnce(&Exports, &mut Guest<'_>) -> wasmtime::Result<T>,
    ) -> Result<T, QueryError> {
        State::set_fuel(&mut self.store.as_context_mut(), *fuel)
            .map_err(|_| LocalFailure::Broken)?;
        std::mem::swap(&mut self.store.data_mut().call, call);
        let stack = GuestStack::of(self.store.engine());
        let guest = Guest::new(self.store.as_context_mut());
        let result = stack.run(|| guest.and_then(|mut guest| work(&self.exports, &mut guest)));
        std::mem::swap(&mut self.store.data_mut().call, call);
        wasi::flush(call);
        let counter = State::read_counter(&mut self.store)?;
        *fuel = fuel_of(counter);
        result?.map_err(|error| self.classify(error, counter))
    }

    fn classify(&mut self, error: wasmtime::Error, counter: i64) -> QueryError {
        let pages = self.pages.get(&mut self.store).i64().unwrap_or_default() as u64;
        if pages > self.limit_pages && error.is::<Trap>() {
            let [wanted, limit] = [pages, self.limit_pages].map(|it| it * WASM_PAGE_BYTES as u64);
            return Fault::out_of_memory(wanted, limit).into();
        }
        match error.downcast::<QueryError>() {
            Ok(reason) => reason,
            // Whatever is neither an abort nor a trap is the engine's own failure.
            Err(error) => classify_trap(&error, counter)
                .unwrap_or_else(|| lacks_resources(&error).into())
                .into(),
        }
    }

    /// Records the current memory and globals. Call it once, on an instance that was never reset.
    pub fn snapshot(&mut self) -> Snapshot {
        let blocks = self.take_dirty_blocks();
        let memory_bytes = self.store.data().memory_bytes;
        let memory = &self.handles.memory.data(&self.store)[..memory_bytes];
        let written = blocks.last().map_or(0, |last| (last + 1) * BLOCK_BYTES + OVERHANG_BYTES);
        let memory = memory[..written.clamp(self.initial_bytes, memory.len())].to_vec();
        let globals = self.globals.iter().map(|global| global.get(&mut self.store)).collect();
        Snapshot { memory, memory_bytes, blocks, globals }
    }

    /// Gives a new instance the snapshot's contents.
    pub fn load(&mut self, snapshot: &Snapshot) -> Result<(), LocalFailure> {
        memory::resize(&mut self.store, self.handles.memory, snapshot.memory_bytes)?;
        self.restore(snapshot, &snapshot.blocks)
    }

    /// Undoes everything since the snapshot was taken or loaded, and deducts the cost from `fuel`.
    /// Returns `None` if more than `limit_bytes` were written, so that the memory goes back to the
    /// operating system.
    pub fn reset(
        mut self: Box<Self>,
        snapshot: &Snapshot,
        limit_bytes: usize,
        fuel: &mut u64,
    ) -> Result<Option<Box<Self>>, LocalFailure> {
        let blocks = self.take_dirty_blocks();
        *fuel = fuel.saturating_sub(blocks.len() as u64 * PER_DIRTY_BLOCK);
        let cannot_shrink =
            IS_INTERPRETED && self.store.data().memory_bytes > snapshot.memory_bytes;
        if blocks.len() * BLOCK_BYTES > limit_bytes || cannot_shrink {
            return Ok(None);
        }
        self.restore(snapshot, &blocks)?;
        memory::resize(&mut self.store, self.handles.memory, snapshot.memory_bytes)?;
        Ok(Some(self))
    }

    fn restore(&mut self, snapshot: &Snapshot, blocks: &[usize]) -> Result<(), LocalFailure> {
        let (memory, state) = self.handles.memory.data_and_store_mut(&mut self.store);
        let memory = &mut memory[..state.memory_bytes];
        for block in blocks {
            // A block beyond the accessible part was marked, but not written.
            let start = memory.len().min(block * BLOCK_BYTES);
            let end = memory.len().min(start + BLOCK_BYTES + OVERHANG_BYTES);
            let kept = snapshot.memory.get(start..end.min(snapshot.memory.len()));
            let kept = kept.unwrap_or_default();
            let (to_copy, to_clear) = memory[start..end].split_at_mut(kept.len());
            to_copy.copy_from_slice(kept);
            to_clear.fill(0);
        }
        for (global, value) in self.globals.iter().zip(&snapshot.globals) {
            global.set(&mut self.store, *value).map_err(|_| LocalFailure::Broken)?;
        }
        Ok(())
    }

    /// Clears the dirty map, and returns the blocks that it had, in order. Marks beyond the memory
    /// belong to writes that trapped, and are never looked at.
    fn take_dirty_blocks(&mut self) -> Vec<usize> {
        let count = self.store.data().limit_bytes / BLOCK_BYTES;
        let map = self.handles.dirty_map.data_mut(&mut self.store);
        let (groups, _) = map[..count.next_multiple_of(SCAN_BYTES)].as_chunks_mut::<SCAN_BYTES>();
        let mut blocks = Vec::with_capacity(SCAN_BYTES);
        for (number, group) in groups.iter_mut().enumerate() {
            if group.iter().fold(0, |any, mark| any | mark) != 0 {
                let marked = (number * SCAN_BYTES..count).zip(&*group).filter(|(_, it)| **it != 0);
                blocks.extend(marked.map(|(block, _)| block));
                group.fill(0);
            }
        }
        blocks
    }
}
