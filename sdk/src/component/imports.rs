//! The SDK's functions on a cluster: calls to the host's imports. This only converts types.

use super::bindings::instar::module as wit;
use super::key_value;
use crate::context::{Caller, User};
use crate::kv::{self, KeyValue};
use crate::log::Level;
use crate::{lease, store, timer};

pub use wit::context::{fuel_left, random, wall_time_ms};

pub fn get(key: &[u8]) -> Result<Option<KeyValue>, kv::Refusal> {
    Ok(wit::kv::get(key).map_err(kv_refusal)?.map(key_value))
}

pub fn range(
    start: &[u8],
    end: &[u8],
    limit: u32,
    keys_only: bool,
) -> Result<Vec<KeyValue>, kv::Refusal> {
    let found = wit::kv::range(start, end, limit, keys_only).map_err(kv_refusal)?;
    Ok(found.into_iter().map(key_value).collect())
}

pub fn put(key: &[u8], value: &[u8], lease: i64) -> Result<(), kv::Refusal> {
    wit::kv::put(key, value, lease).map_err(kv_refusal)
}

pub fn delete(key: &[u8]) -> Result<(), kv::Refusal> {
    wit::kv::delete(key).map_err(kv_refusal)
}

pub fn delete_range(start: &[u8], end: &[u8], limit: u32) -> Result<u32, kv::Refusal> {
    wit::kv::delete_range(start, end, limit).map_err(kv_refusal)
}

pub fn stored(key: &[u8]) -> Option<Vec<u8>> {
    wit::store::get(key)
}

pub fn stored_rows(start: &[u8], end: &[u8], limit: u32) -> Vec<(Vec<u8>, Vec<u8>)> {
    wit::store::scan(start, end, limit).into_iter().map(|row| (row.key, row.value)).collect()
}

pub fn store(key: &[u8], value: Option<&[u8]>) -> Result<(), store::Refusal> {
    let written = match value {
        Some(value) => wit::store::put(key, value),
        None => wit::store::delete(key),
    };
    written.map_err(store_refusal)
}

pub fn delete_rows(start: &[u8], end: &[u8], limit: u32) -> Result<u32, store::Refusal> {
    wit::store::delete_range(start, end, limit).map_err(store_refusal)
}

pub fn grant_lease(ttl_seconds: u32) -> Result<i64, lease::Refusal> {
    wit::lease::grant(ttl_seconds).map_err(lease_refusal)
}

pub fn revoke_lease(id: i64) -> Result<(), lease::Refusal> {
    wit::lease::revoke(id).map_err(lease_refusal)
}

pub fn set_timer(
    name: &[u8],
    after_ms: u64,
    every_ms: u64,
    payload: &[u8],
) -> Result<(), timer::Refusal> {
    wit::timer::set(name, after_ms, every_ms, payload).map_err(timer_refusal)
}

pub fn cancel_timer(name: &[u8]) -> Result<(), timer::Refusal> {
    wit::timer::cancel(name).map_err(timer_refusal)
}

pub fn caller() -> Caller {
    match wit::context::caller() {
        wit::context::Actor::Anonymous => Caller::Anonymous,
        wit::context::Actor::User(user) => {
            Caller::User(User { name: user.name, roles: user.roles })
        }
        wit::context::Actor::LeaseExpiry => Caller::LeaseExpiry,
        wit::context::Actor::Timer(module) => Caller::Timer(module),
    }
}

pub fn log(level: Level, message: &str) {
    let level = match level {
        Level::Debug => wit::log::Level::Debug,
        Level::Info => wit::log::Level::Info,
        Level::Warn => wit::log::Level::Warn,
        Level::Error => wit::log::Level::Error,
    };
    wit::log::write(level, message);
}

fn kv_refusal(refusal: wit::kv::Refusal) -> kv::Refusal {
    match refusal {
        wit::kv::Refusal::NotGranted => kv::Refusal::NotGranted,
        wit::kv::Refusal::TooMuch => kv::Refusal::TooMuch,
        wit::kv::Refusal::ReadOnly => kv::Refusal::ReadOnly,
        wit::kv::Refusal::NoKey => kv::Refusal::NoKey,
    }
}

fn store_refusal(refusal: wit::store::Refusal) -> store::Refusal {
    match refusal {
        wit::store::Refusal::TooMuch => store::Refusal::TooMuch,
        wit::store::Refusal::ReadOnly => store::Refusal::ReadOnly,
    }
}

fn lease_refusal(refusal: wit::lease::Refusal) -> lease::Refusal {
    match refusal {
        wit::lease::Refusal::NotGranted => lease::Refusal::NotGranted,
        wit::lease::Refusal::TooMuch => lease::Refusal::TooMuch,
        wit::lease::Refusal::ReadOnly => lease::Refusal::ReadOnly,
        wit::lease::Refusal::NotFound => lease::Refusal::NotFound,
    }
}

fn timer_refusal(refusal: wit::timer::Refusal) -> timer::Refusal {
    match refusal {
        wit::timer::Refusal::TooMuch => timer::Refusal::TooMuch,
        wit::timer::Refusal::ReadOnly => timer::Refusal::ReadOnly,
    }
}
