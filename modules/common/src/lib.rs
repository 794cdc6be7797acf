//! What the standard modules share: configuration, arguments, results, reads, Kubernetes'
//! objects and an allocator.

pub mod config;
pub mod heap;
mod json;
pub mod kubernetes;
mod prefixes;
mod reading;

use instar_sdk::{Code, Module, Operation, Rejection};

pub use json::{Bytes, OwnedBytes, Time, argument, embed, respond, timestamp};
pub use prefixes::{PREFIXES_QUERY, Prefix, prefixes};
pub use reading::{Budget, values, values_in};

/// A page of a query ends once its body has this size. The host accepts twice as much.
pub const PAGE_BYTES: usize = 1 << 20;
/// The part of a key or name that a message shows.
const SHOWN_BYTES: usize = 200;

/// Quotes a key for a message.
pub fn quoted(key: &[u8]) -> String {
    let shown = String::from_utf8_lossy(&key[..key.len().min(SHOWN_BYTES)]);
    format!("{shown:?}{}", if key.len() > SHOWN_BYTES { "…" } else { "" })
}

/// If `operation` deletes a range that can hold only one key, returns that key. When a lease is
/// revoked, `admit` receives one such delete for each of the lease's keys.
pub fn single_key_range(operation: &Operation) -> Option<&[u8]> {
    let Operation::Delete { key, range_end: Some(end) } = operation else { return None };
    (end.split_last() == Some((&0, &key[..]))).then_some(&key[..])
}

/// The rejection for an unknown procedure. Its message lists the module's procedures.
pub fn unknown_procedure<M: Module>(procedure: &str) -> Rejection {
    let known = Vec::from_iter(M::PROCEDURES.iter().map(|it| format!("{} `{}`", it.kind, it.name)));
    let message = format!("there is no such procedure {procedure:?}: {}", known.join(", "));
    Rejection::new(Code::Unimplemented, message)
}

/// The rejection for a cursor that this query did not return.
pub fn invalid_cursor() -> Rejection {
    Rejection::invalid_argument("the page token is invalid: start the query again")
}

/// Fails the module if a reaction could not be completed, so that the operator's failure policy
/// decides about the request. `react` cannot return an error.
pub fn require(reaction: Result<(), Rejection>) {
    if let Err(rejection) = reaction {
        panic!("{rejection}");
    }
}

/// Encodes numbers for a row or a cursor. The bytes sort in the same order as the numbers.
pub fn pack<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    numbers.map(u64::to_be_bytes).as_flattened().to_vec()
}

/// Splits what [`pack`] encoded from the bytes that follow it.
pub fn unpack<const N: usize>(bytes: &[u8]) -> Result<([u64; N], &[u8]), Rejection> {
    let Some((numbers, rest)) = bytes.split_at_checked(N * 8) else {
        return Err(Rejection::new(Code::Internal, "a stored row has an unknown format"));
    };
    let (numbers, _) = numbers.as_chunks();
    Ok((std::array::from_fn(|at| u64::from_be_bytes(numbers[at])), rest))
}

/// Reads a row that holds only numbers.
pub fn stored<const N: usize>(key: &[u8]) -> Result<Option<[u64; N]>, Rejection> {
    instar_sdk::store::get(key).map(|row| Ok(unpack(&row)?.0)).transpose()
}
