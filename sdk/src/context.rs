//! Facts about the current call. All are the same on every member. `init` may use only [`random`]
//! and [`fuel_left`].

use serde::{Deserialize, Serialize};

use crate::host;

/// The most bytes that the host returns at once.
const RANDOM_BYTES: usize = 64 << 10;

/// An authenticated client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub name: String,
    /// In alphabetical order.
    pub roles: Vec<String>,
}

/// On whose behalf a call runs. When one module's writes reach another's `admit` or `react`, that
/// module sees the same caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Caller {
    /// A client without a user. That is every client while authentication is off.
    Anonymous,
    User(User),
    /// The host, because leases expired.
    LeaseExpiry,
    /// The host, because a timer of the module with this name fired.
    Timer(String),
}

impl Caller {
    /// Creates an authenticated caller, for tests.
    pub fn user(name: &str, roles: &[&str]) -> Self {
        let mut roles: Vec<String> = roles.iter().map(|role| (*role).to_owned()).collect();
        roles.sort();
        Caller::User(User { name: name.to_owned(), roles })
    }

    /// The user's name, if the caller is an authenticated client.
    pub fn user_name(&self) -> Option<&str> {
        match self {
            Caller::User(user) => Some(&user.name),
            _ => None,
        }
    }

    /// Whether the caller is an authenticated client with this role.
    pub fn has_role(&self, role: &str) -> bool {
        matches!(self, Caller::User(user) if user.roles.iter().any(|held| held == role))
    }
}

pub fn caller() -> Caller {
    host::caller()
}

/// Milliseconds since 1970-01-01 UTC on the clock of the leader that accepted the entry. It never
/// decreases from one entry to the next. In `query`, it is the responding member's clock.
///
/// Use it for dates. To measure intervals, use [`Moment::time_ms`](crate::Moment::time_ms), which a
/// wrong clock does not affect.
pub fn wall_time_ms() -> u64 {
    host::wall_time_ms()
}

/// Returns pseudorandom bytes, which differ from call to call. They are derived from the log entry,
/// so they are **not secret**: never use them for keys, passwords or tokens.
pub fn random(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    fill_random(&mut bytes);
    bytes
}

/// Like [`random`], but fills a buffer.
pub fn fill_random(buffer: &mut [u8]) {
    for chunk in buffer.chunks_mut(RANDOM_BYTES) {
        chunk.copy_from_slice(&host::random(chunk.len() as u32));
    }
}

/// Like [`random`], but returns a number.
pub fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    fill_random(&mut bytes);
    u64::from_le_bytes(bytes)
}

/// The fuel that this call has left. A query can use it to end a page in time.
pub fn fuel_left() -> u64 {
    host::fuel_left()
}
