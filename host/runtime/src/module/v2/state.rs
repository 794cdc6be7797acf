//! The data of an instance's store: handles to the guest's memory, and the current call.

use std::sync::Arc;

use wasmtime::{AsContextMut, Global, Memory, StoreContextMut, TypedFunc, Val};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::engine::meter::{counter_of, fuel_of};
use crate::module::log::Lines;
use crate::module::session::Session;
use crate::sandbox::Metered;
use crate::{LocalFailure, QueryError};

#[derive(Default)]
pub(crate) struct State {
    /// Set as soon as the instance exists, before any of its code runs.
    pub(super) handles: Option<Arc<Handles>>,
    /// The accessible part of the memory: see `memory.rs`.
    pub(super) memory_bytes: usize,
    /// The most that it may grow to.
    pub(super) limit_bytes: usize,
    /// The counter of the fuel. Set when `handles` is.
    pub(super) counter: Option<Global>,
    pub(super) call: Call,
}

impl State {
    pub(super) fn read_counter(
        mut cx: impl AsContextMut<Data = Self>,
    ) -> Result<i64, LocalFailure> {
        let counter = cx.as_context_mut().data().counter;
        counter.and_then(|it| it.get(cx).i64()).ok_or(LocalFailure::Broken)
    }
}

impl Metered for State {
    fn fuel(cx: &mut StoreContextMut<'_, Self>) -> wasmtime::Result<u64> {
        Ok(fuel_of(Self::read_counter(cx)?))
    }

    fn set_fuel(cx: &mut StoreContextMut<'_, Self>, fuel: u64) -> wasmtime::Result<()> {
        let counter = cx.data().counter.ok_or(LocalFailure::Broken)?;
        counter.set(cx, Val::I64(counter_of(fuel)))
    }
}

pub(super) struct Handles {
    pub memory: Memory,
    pub dirty_map: Memory,
    pub realloc: TypedFunc<(u32, u32, u32, u32), u32>,
}

/// Everything that the host keeps for one call. The default is for `describe` and `init`.
pub(super) struct Call {
    pub session: Session,
    pub lines: Lines,
    pub random: Random,
    /// WASI's monotonic clock.
    pub monotonic_ns: u64,
    /// Standard output and standard error since their last line break.
    pub unfinished_lines: [Vec<u8>; 2],
    /// Set once the module has asked for it.
    pub wall_time_ms: Option<u64>,
    pub is_allocating: bool,
}

impl Default for Call {
    fn default() -> Self {
        Call {
            session: Session::without_state(),
            lines: Lines::default(),
            random: Random::new(0),
            monotonic_ns: 0,
            unfinished_lines: Default::default(),
            wall_time_ms: None,
            is_allocating: false,
        }
    }
}

impl Call {
    pub fn wall_time_ms(&mut self) -> Result<u64, QueryError> {
        match self.wall_time_ms {
            Some(known) => Ok(known),
            None => Ok(*self.wall_time_ms.insert(self.session.reader()?.wall_time_ms()?)),
        }
    }
}

/// Pseudorandom bytes: a hash of the seed and a counter. XXH3's output is frozen, as replay needs.
pub(super) struct Random {
    seed: u128,
    counter: u64,
}

impl Random {
    pub fn new(seed: u128) -> Self {
        Random { seed, counter: 0 }
    }

    pub fn next(&mut self) -> u128 {
        self.counter += 1;
        xxh3_128_with_seed(&self.seed.to_le_bytes(), self.counter)
    }

    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        for part in bytes.chunks_mut(size_of::<u128>()) {
            part.copy_from_slice(&self.next().to_le_bytes()[..part.len()]);
        }
        bytes
    }
}
