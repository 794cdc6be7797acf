//! Predicts the work that modules will do for a client's write, from the fuel that the client's
//! recent writes used. Each client has two moving averages: one for its module calls, and one for
//! its other writes, which run only hooks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::client::{Client, ClientId};
use super::work::WriteCost;
use crate::limits;

/// The fuel that takes about as long as one byte of a write.
const FUEL_PER_BYTE: u64 = 16;
/// Less work than this is not worth a lock.
const LEAST_BYTES: usize = 4 << 10;
/// Limits how long one write affects the next ones.
const MOST_BYTES: u64 = 4 << 20;
/// The latest write has a weight of one over this number in the moving average.
const AVERAGED_WRITES: usize = 8;

#[derive(Default)]
pub(super) struct ModuleCosts {
    /// The average cost in bytes, keyed by whether the writes are module calls, and by the client.
    averages: Mutex<BTreeMap<(bool, ClientId), usize>>,
    has_costly_hooks: AtomicBool,
}

impl ModuleCosts {
    pub(super) fn expected(&self, client: &Client, cost: WriteCost) -> usize {
        let is_call = cost == WriteCost::Call;
        if !is_call && !self.has_costly_hooks.load(Ordering::Relaxed) {
            return 0;
        }
        match self.averages.lock().get(&(is_call, client.id.clone())) {
            Some(&bytes) if bytes >= LEAST_BYTES => bytes,
            None if is_call && client.tenant.is_some() => limits::TENANT_FIRST_CALL_BYTES,
            _ => 0,
        }
    }

    pub(super) fn observe(&self, client: &Client, cost: WriteCost, fuel: u64) {
        let bytes = (fuel / FUEL_PER_BYTE).min(MOST_BYTES) as usize;
        let is_call = match cost {
            WriteCost::Call => true,
            // A large delete does not predict the cost of the next put, so it is ignored, except for a tenant.
            WriteCost::Rows(rows)
                if rows > limits::SMALL_WRITE_BYTES && client.tenant.is_none() =>
            {
                return;
            }
            _ if bytes < LEAST_BYTES && !self.has_costly_hooks.load(Ordering::Relaxed) => return,
            WriteCost::Rows(_) => false,
        };
        let mut averages = self.averages.lock();
        if averages.len() >= limits::KNOWN_USERS {
            averages.clear();
        }
        let key = (is_call, client.id.clone());
        let before = averages.get(&key).copied().unwrap_or(if is_call { bytes } else { 0 });
        let average = (before * (AVERAGED_WRITES - 1) + bytes) / AVERAGED_WRITES;
        if is_call || average.max(bytes) >= LEAST_BYTES {
            averages.insert(key, average);
        } else {
            averages.remove(&key);
        }
        let has_hooks = averages.first_key_value().is_some_and(|((is_call, _), _)| !is_call);
        self.has_costly_hooks.store(has_hooks, Ordering::Relaxed);
    }
}
