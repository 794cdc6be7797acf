//! Counts the writes of an entry or other call against the limits.
//!
//! One entry must be able to delete any amount of data, as a range delete does, so deleting raises the limits: each
//! row that an entry removes from a derived table *earns* the entry more writes, a longer key, and fuel.
//!
//! Invariants:
//! - Only a row that existed before the entry earns anything, and only once. An entry therefore
//!   ends after a time that is at most proportional to the size of the state.
//! - Earned fuel refills the budget but never exceeds it, so entries that share a budget cannot pass
//!   it on to each other.

use crate::Fault;
use crate::limits::{
    ENTRY_WRITE_BYTES, ENTRY_WRITES, REMOVAL_EXTRA_BYTES, REMOVAL_WRITES, ROW_KEY_BYTES,
};

/// The fuel that a removed row earns, and each byte of its key. The built-in state machine needs
/// under a fifth of either.
const FUEL_PER_REMOVED_ROW: u64 = 1_000_000;
const FUEL_PER_REMOVED_BYTE: u64 = 2_000;

/// The size of a row that records the removal of a key.
const fn earned_bytes(key_bytes: usize) -> usize {
    2 * key_bytes + REMOVAL_EXTRA_BYTES
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Written {
    rows: u64,
    bytes: u64,
    longest_key: usize,
    earned_rows: u64,
    earned_bytes: u64,
    earned_key: usize,
    /// The extra fuel that the state machine has earned, such as by removing rows, and that has not been
    /// added to its budget yet.
    earned_fuel: u64,
}

impl Written {
    pub fn add(&mut self, rows: u64, bytes: usize) -> Result<(), Fault> {
        self.rows += rows;
        self.bytes += bytes as u64;
        if self.rows > ENTRY_WRITES + self.earned_rows {
            return Err(Fault::new(format!("it wrote more than {ENTRY_WRITES} rows in one step")));
        }
        if self.bytes > ENTRY_WRITE_BYTES + self.earned_bytes {
            let limit = ENTRY_WRITE_BYTES;
            return Err(Fault::new(format!("it wrote more than {limit} bytes in one step")));
        }
        Ok(())
    }

    pub fn note_put(&mut self, key: &[u8]) {
        self.longest_key = self.longest_key.max(key.len());
    }

    /// Raises the limits for the removal of a row.
    pub fn earn(&mut self, key: &[u8]) {
        let bytes = earned_bytes(key.len());
        self.earned_rows += REMOVAL_WRITES;
        self.earned_bytes += REMOVAL_WRITES * bytes as u64;
        self.earned_key = self.earned_key.max(bytes);
        self.earned_fuel += FUEL_PER_REMOVED_ROW + FUEL_PER_REMOVED_BYTE * key.len() as u64;
    }

    pub fn take_earned_fuel(&mut self) -> u64 {
        std::mem::take(&mut self.earned_fuel)
    }

    /// Checks the keys of an entry that has ended. It may put a long key before it earns it.
    pub fn check_keys(&self) -> Result<(), Fault> {
        if self.longest_key <= ROW_KEY_BYTES.max(self.earned_key) {
            Ok(())
        } else {
            Err(key_too_long())
        }
    }
}

pub(crate) fn key_too_long() -> Fault {
    Fault::new(format!("it named a row with a key of more than {ROW_KEY_BYTES} bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Like the limits, these decide the results of entries.
    #[test]
    fn earned_fuel_is_pinned() {
        let mut written = Written::default();
        written.earn(b"key");
        assert_eq!([written.take_earned_fuel(), written.take_earned_fuel()], [1_006_000, 0]);
    }

    #[test]
    fn removal_raises_the_limits_by_what_it_earns_and_no_more() {
        let mut full = Written::default();
        full.add(ENTRY_WRITES, ENTRY_WRITE_BYTES as usize).expect("within the limits");
        full.earn(b"key");
        full.add(8, 8 * 70).expect("earned");
        for (rows, bytes) in [(1, 0), (0, 1)] {
            assert!({ full }.add(rows, bytes).is_err());
        }
    }
}
