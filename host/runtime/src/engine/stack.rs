//! Native stacks for guests. A guest never runs on its caller's stack, so neither the size of a
//! thread's stack nor the depth of the host's calls affects it.
//!
//! A stack is address space: only the pages that a guest has reached take memory.

use std::cell::RefCell;

use corosensei::stack::DefaultStack;
use wasmtime::Engine;

use crate::LocalFailure;

/// Room below the guest's deepest frame, for the imports that it calls.
pub(super) const IMPORT_BYTES: usize = 3 << 19;

thread_local! {
    /// Unused stacks and their sizes. A thread has one per kind of engine whose guests it has run.
    static IDLE: RefCell<Vec<(usize, DefaultStack)>> = const { RefCell::new(Vec::new()) };
}

/// The size of a stack for the guests of `engine`.
#[derive(Clone, Copy)]
pub(crate) struct GuestStack(usize);

impl GuestStack {
    pub fn of(engine: &Engine) -> Self {
        Self(engine.get_async_stack_size())
    }

    /// Runs `call` on such a stack. Wasmtime does this itself for asynchronous calls.
    pub fn run<T>(self, call: impl FnOnce() -> T) -> Result<T, LocalFailure> {
        let idle = IDLE.with_borrow_mut(|idle| {
            let at = idle.iter().position(|(bytes, _)| *bytes == self.0)?;
            Some(idle.swap_remove(at).1)
        });
        let mut stack = idle.map_or_else(|| DefaultStack::new(self.0), Ok).map_err(|error| {
            LocalFailure::Resources(format!("cannot map a stack of {} bytes: {error}", self.0))
        })?;
        let result = corosensei::on_stack(&mut stack, call);
        IDLE.with_borrow_mut(|idle| idle.push((self.0, stack)));
        Ok(result)
    }
}
