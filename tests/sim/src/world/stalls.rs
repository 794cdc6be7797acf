//! Single connections between members that stop delivering, while others and new ones work.
//!
//! Neither end is notified. As in a partition, the bytes arrive when the fault ends.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::task::{Context, Poll};
use std::time::Duration;

use super::link::Link;

/// What fits in one packet on a link with a wrong MTU.
pub const SMALL_WRITE_BYTES: usize = 1_400;

/// One direction of a connection between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow {
    /// A host and its port.
    pub from: (usize, u16),
    pub to: (usize, u16),
}

impl Flow {
    pub fn reversed(self) -> Self {
        Self { from: self.to, to: self.from }
    }
}

#[derive(Default)]
pub struct Stalls {
    /// The flows whose reader has its socket open.
    pub(super) open: RefCell<Vec<Flow>>,
    /// Each has a link of its own, which is cut.
    stalled: RefCell<BTreeMap<Flow, Link>>,
}

impl Stalls {
    /// Both directions of each open connection of a host.
    pub fn flows_of(&self, host: usize) -> Vec<Flow> {
        let open = self.open.borrow();
        open.iter().copied().filter(|flow| flow.from.0 == host || flow.to.0 == host).collect()
    }

    pub fn stall(&self, flow: Flow, duration: Duration) {
        self.stalled.borrow_mut().entry(flow).or_default().cut.set((), duration);
    }

    pub(super) fn poll_open(&self, flow: Flow, cx: &mut Context<'_>) -> Poll<()> {
        self.stalled.borrow().get(&flow).map_or(Poll::Ready(()), |link| link.poll_open(cx))
    }

    pub(super) fn heal(&self) {
        self.stalled.borrow().values().for_each(|link| link.cut.clear());
    }

    /// Forgets the stalls that have ended, and wakes their readers.
    pub(super) fn wake_readers(&self) {
        self.stalled.borrow_mut().retain(|_, link| {
            link.wake_readers();
            link.cut.get().is_some()
        });
    }
}
