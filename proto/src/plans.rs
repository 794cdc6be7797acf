//! The limits on a plan's transaction, which the server and its clients must compute alike.

use crate::instar::v1::PlanLimits;

/// Enough for a standby to repeat a key's write in a transaction of its own.
const KEY_OVERHEAD_BYTES: u64 = 24;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PlanSize {
    pub keys: u64,
    /// Of the keys and their new values.
    pub bytes: u64,
}

impl PlanSize {
    pub fn of_key(key: &[u8], value: &[u8]) -> Self {
        Self { keys: 1, bytes: (key.len() + value.len()) as u64 }
    }
}

impl std::ops::Add for PlanSize {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }
}

impl PlanLimits {
    pub fn fits_request(&self, size: PlanSize) -> bool {
        size.keys <= 1 || size.bytes + size.keys * KEY_OVERHEAD_BYTES <= self.request_bytes
    }

    pub fn fits_large(&self, size: PlanSize) -> bool {
        self.fits_request(size) || size.keys <= self.large_keys && size.bytes <= self.large_bytes
    }
}
