//! The ledger: the size that is charged for each key, and the totals of each account.
//!
//! ```text
//! k QUOTA KEY         the size that is charged for the key, and the account
//! a QUOTA ACCOUNT     the number of keys and bytes that are charged to the account
//! ```
//!
//! Every change goes through [`settle`], which is idempotent. Counting existing keys can therefore
//! run while clients write, and can be repeated.

use common::{pack, stored, unpack};
use instar_sdk::kv::KeyValue;
use instar_sdk::{Rejection, store};

use crate::config::Quota;

pub const CHARGES: u8 = b'k';
pub const ACCOUNTS: u8 = b'a';

/// The key of a row. With an empty `name`, the prefix of all rows of that kind and quota.
pub fn row(kind: u8, quota: &[u8], name: &[u8]) -> Vec<u8> {
    [&[kind], quota, name].concat()
}

#[derive(PartialEq)]
pub struct Charge {
    pub account: Vec<u8>,
    pub bytes: u64,
}

impl Charge {
    /// What a key costs if `user` wrote it.
    pub fn of(quota: &Quota, stored: &KeyValue, user: Option<&[u8]>) -> Option<Charge> {
        let account = quota.account(&stored.key, user)?.to_vec();
        Some(Charge { account, bytes: size(&stored.key, &stored.value) })
    }
}

pub fn size(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}

pub fn charge(quota: &Quota, key: &[u8]) -> Result<Option<Charge>, Rejection> {
    let Some(stored) = store::get(row(CHARGES, &quota.id, key)) else { return Ok(None) };
    let ([bytes], account) = unpack(&stored)?;
    Ok(Some(Charge { account: account.to_vec(), bytes }))
}

/// The keys and bytes of an account.
pub fn usage(quota: &Quota, account: &[u8]) -> Result<[u64; 2], Rejection> {
    Ok(stored(&row(ACCOUNTS, &quota.id, account))?.unwrap_or_default())
}

/// Replaces the charge for a key.
pub fn settle(quota: &Quota, key: &[u8], new: Option<Charge>) -> Result<(), Rejection> {
    let old = charge(quota, key)?;
    if old == new {
        return Ok(());
    }
    match &new {
        Some(new) => store::put(
            row(CHARGES, &quota.id, key),
            [&pack([new.bytes])[..], &new.account].concat(),
        )?,
        None => store::delete(row(CHARGES, &quota.id, key))?,
    }
    for (charge, sign) in [(old, -1), (new, 1)] {
        let Some(charge) = charge else { continue };
        let [keys, bytes] = usage(quota, &charge.account)?;
        let bytes = bytes.saturating_add_signed(sign * charge.bytes.cast_signed());
        let account = row(ACCOUNTS, &quota.id, &charge.account);
        match keys.saturating_add_signed(sign) {
            0 => store::delete(account)?,
            keys => store::put(account, pack([keys, bytes]))?,
        }
    }
    Ok(())
}
