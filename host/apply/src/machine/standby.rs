//! Runs short queries on the current state with a machine that is not active.
//!
//! It authorises rollbacks, and checks whether an activation would lock out its caller. It writes
//! nothing.

use bytes::Bytes;
use instar_runtime::{Machine, QueryError};
use instar_storage::Views;

/// The previous machine, or a candidate for activation.
pub struct Standby {
    pub machine: Machine,
    pub views: Views,
}

impl Standby {
    /// Returns the response body. The query gets probation fuel, because the machine may loop
    /// forever.
    ///
    /// # Errors
    /// The machine rejects the query or faults.
    pub fn query_local(&self, request: &[u8]) -> Result<Bytes, QueryError> {
        let mut reader = self.machine.reader();
        let fuel = self.machine.probation_fuel();
        Ok(reader.query_within(&self.views.latest(), request, fuel)?.0.body)
    }
}
