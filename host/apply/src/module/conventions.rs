//! The queries with which the host asks a module about itself. `wit/README.md` has their formats.
//!
//! A response is a JSON object with a field named after the query, so that a module that does not
//! know the query cannot return a valid response by accident.

use bytes::Bytes;
use instar_runtime::{
    Access, Actor, Budget, CallError, Configured, Fault, Hook, KeyValue, LocalFailure, Moment,
    QueryError, Read, StateReader,
};
use serde::de::DeserializeOwned;

use crate::command::{FAILED_PRECONDITION, reject};

/// Why a module that may know a query has given no response to it.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unanswered {
    #[error(transparent)]
    Fault(Fault),
    #[error("its response is invalid: {0}")]
    Invalid(serde_json::Error),
}

/// Returns the default if the module rejects the query or returns something else. One that does not
/// know the query may also fail on it.
pub(super) fn ask<T: DeserializeOwned + Default>(
    code: &Configured,
    access: Access,
    moment: Moment,
    procedure: &str,
    fuel: u64,
) -> Result<Result<T, Unanswered>, LocalFailure> {
    let hook = Hook::Query { procedure, argument: b"", cursor: b"" };
    let page = match code.run_unrecorded(hook, access, moment, fuel) {
        Ok(finished) => finished.reply.unwrap_or_default(),
        Err(CallError::Fault(fault)) => return Ok(Err(Unanswered::Fault(fault))),
        Err(CallError::Local(failure)) => return Err(failure),
    };
    let response: serde_json::Value = serde_json::from_slice(&page.body).unwrap_or_default();
    Ok(match response.get(procedure) {
        Some(field) => T::deserialize(field).map_err(Unanswered::Invalid),
        None => Ok(T::default()),
    })
}

/// A reader without any state, for a query whose response must be the same on every member at any time.
pub(super) struct NoState;

fn unreadable() -> QueryError {
    reject(FAILED_PRECONDITION, "this query cannot read the state").into()
}

impl StateReader for NoState {
    fn range(&mut self, _: Read<'_>, _: u64) -> Result<(Vec<KeyValue>, u64), QueryError> {
        Err(unreadable())
    }

    fn lease_keys(&mut self, _: i64, _: Option<Budget>) -> Result<Option<Vec<Bytes>>, QueryError> {
        Err(unreadable())
    }

    fn caller(&mut self) -> Result<Actor, QueryError> {
        Ok(Actor::Anonymous)
    }

    /// A language's runtime may read the clock in any call.
    fn wall_time_ms(&mut self) -> Result<u64, QueryError> {
        Ok(0)
    }

    fn check_rows(&mut self) -> Result<(), QueryError> {
        Err(unreadable())
    }
}
