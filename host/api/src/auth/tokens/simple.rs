//! Simple tokens. In etcd these are random strings that each member keeps in memory. Here they are
//! signed, so every member can verify them without coordination, even after a restart.
//!
//! ```text
//! base64url( issued_ms: 8 bytes | random: 16 bytes | user name | HMAC-SHA256 )
//! ```
//!
//! The MAC also covers the user's password hash and the revision at which authentication was last
//! disabled. A token therefore becomes invalid when the password changes, the user is deleted or
//! authentication is disabled. The key belongs to the cluster.

use std::time::{Duration, Instant};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use proto::instar::kv::AuthUser;

use super::Cluster;
use super::last_used::{LastUsed, TokenId};

const TIME_BYTES: usize = 8;
const RANDOM_BYTES: usize = 16;
const MAC_BYTES: usize = 32;

/// The contents of a token.
pub struct Claim {
    pub user: String,
    issued_ms: u64,
    /// Everything except the MAC.
    payload: Vec<u8>,
    mac: [u8; MAC_BYTES],
}

impl Claim {
    pub fn read(token: &str) -> Option<Claim> {
        let mut payload = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
        let mac = *payload.last_chunk::<MAC_BYTES>()?;
        payload.truncate(payload.len() - MAC_BYTES);
        let issued_ms = u64::from_be_bytes(*payload.first_chunk::<TIME_BYTES>()?);
        let user = payload.get(TIME_BYTES + RANDOM_BYTES..)?.to_vec();
        Some(Claim { user: String::from_utf8(user).ok()?, issued_ms, payload, mac })
    }

    fn id(&self) -> TokenId {
        self.mac.first_chunk().copied().unwrap_or_default()
    }
}

/// The input of the MAC. The length prefix keeps the boundary between payload and hash unambiguous.
fn signed(payload: &[u8], user: &AuthUser) -> Vec<u8> {
    let length = payload.len() as u64;
    let ended = user.ended_revision;
    [&length.to_be_bytes(), payload, &ended.to_be_bytes(), &user.password_hash].concat()
}

/// Issues a token for the user with this record. Returns `None` if the cluster has no key yet.
pub fn sign(name: &str, user: &AuthUser, cluster: Cluster) -> Option<String> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &cluster.key?);
    let random: [u8; RANDOM_BYTES] = rand::random();
    let mut token = [&cluster.time_ms.to_be_bytes(), &random[..], name.as_bytes()].concat();
    let mac = hmac::sign(&key, &signed(&token, user));
    token.extend_from_slice(mac.as_ref());
    Some(BASE64_URL_SAFE_NO_PAD.encode(token))
}

/// Verifies tokens and tracks their expiry.
pub struct Simple {
    last_used: Mutex<LastUsed>,
}

impl Simple {
    /// A token expires when it has not been used for `lifetime`.
    pub fn new(lifetime: Duration) -> Simple {
        Simple { last_used: Mutex::new(LastUsed::new(lifetime)) }
    }

    /// Whether a token is valid and unexpired. Accepting a token renews it.
    pub fn accepts(&self, claim: &Claim, user: &AuthUser, cluster: Cluster) -> bool {
        self.accepts_at(claim, user, cluster, Instant::now())
    }

    pub(crate) fn accepts_at(
        &self,
        claim: &Claim,
        user: &AuthUser,
        cluster: Cluster,
        now: Instant,
    ) -> bool {
        let Some(key) = cluster.key else { return false };
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
        if hmac::verify(&key, &signed(&claim.payload, user), &claim.mac).is_err() {
            return false;
        }
        let age = Duration::from_millis(cluster.time_ms.saturating_sub(claim.issued_ms));
        let mut last_used = self.last_used.lock();
        last_used.renew(claim.id(), age, now)
    }
}
