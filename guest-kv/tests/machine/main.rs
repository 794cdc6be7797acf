//! Tests of the library on in-memory tables: against the reference model, for specific etcd
//! behaviours, and with malformed input.

mod alarms;
mod auth;
mod bytes;
mod counts;
mod custom;
mod model;
mod rules;
mod store;
mod tenants;

/// Reads a number from an environment variable.
fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}

/// The length of a randomised run: the value of `variable`, or else `default` times
/// `INSTAR_CAMPAIGN`.
fn length(variable: &str, default: u64) -> u64 {
    number(variable, default * number("INSTAR_CAMPAIGN", 1).max(1))
}
