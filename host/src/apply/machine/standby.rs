//! A machine that is not active, answering brief queries on the current state.
//!
//! It decides who may roll a machine back, and shows whether an activation would lock its caller out. It writes nothing.

use bytes::Bytes;
use instar_storage::Views;

use crate::runtime::{Machine, QueryError};

/// The previous machine, or a candidate for activation.
pub struct Standby {
    pub machine: Machine,
    pub views: Views,
}

impl Standby {
    /// The body of its response. It gets the fuel of a machine on probation, since it may never end.
    ///
    /// # Errors
    /// It rejects the query, or fails on it.
    pub fn ask(&self, request: &[u8]) -> Result<Bytes, QueryError> {
        let (mut reader, fuel) = (self.machine.reader(), self.machine.probation_fuel());
        Ok(reader.query_within(&self.views.latest(), request, fuel)?.0.body)
    }
}
