//! Simple tokens. In etcd these are random strings that each member keeps in memory. Here they are
//! signed, so every member can verify them without coordination, even after a restart.
//!
//! ```text
//! base64url( issued_ms: 8 bytes | tag: 4 | wall clock: 6 | random: 6 | user name | HMAC-SHA256 )
//! ```
//!
//! A token's age is measured in replicated time, so the members' system clocks may differ. But a restart of
//! the whole cluster sets that time back to the last log entry, which would revive expired tokens. A member
//! therefore also checks the wall clock of a token that was issued before the member started. A token of
//! Instar 0.6.0 or earlier has random bytes in place of the tag and the wall clock.
//!
//! The MAC also covers the user's password hash and the revision at which authentication was last
//! disabled. A token therefore becomes invalid when the password changes, the user is deleted or
//! authentication is disabled. The key belongs to the cluster.

use std::time::{Duration, Instant};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use instar_raft::clock::wall_time_ms;
use parking_lot::Mutex;
use proto::instar::kv::AuthUser;

use super::Cluster;
use super::last_used::{LastUsed, TokenId};

const TIME_BYTES: usize = 8;
const WALL_TAG: &[u8; 4] = b"wall";
const WALL_BYTES: usize = 6;
const RANDOM_BYTES: usize = 6;
const NAME_AT: usize = TIME_BYTES + WALL_TAG.len() + WALL_BYTES + RANDOM_BYTES;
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
        let user = payload.get(NAME_AT..)?.to_vec();
        Some(Claim { user: String::from_utf8(user).ok()?, issued_ms, payload, mac })
    }

    /// The issuer's wall clock, in milliseconds since 1970.
    fn issued_wall_ms(&self) -> Option<u64> {
        let wall = self.payload.get(TIME_BYTES..)?.strip_prefix(WALL_TAG)?.get(..WALL_BYTES)?;
        Some(wall.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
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
    sign_at(name, user, cluster, wall_time_ms())
}

pub(super) fn sign_at(
    name: &str,
    user: &AuthUser,
    cluster: Cluster,
    wall_ms: u64,
) -> Option<String> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &cluster.key?);
    let random: [u8; RANDOM_BYTES] = rand::random();
    let (issued, wall) = (cluster.time_ms.to_be_bytes(), wall_ms.to_be_bytes());
    let wall = &wall[wall.len() - WALL_BYTES..];
    let mut token = [&issued[..], WALL_TAG, wall, &random, name.as_bytes()].concat();
    let mac = hmac::sign(&key, &signed(&token, user));
    token.extend_from_slice(mac.as_ref());
    Some(BASE64_URL_SAFE_NO_PAD.encode(token))
}

/// Verifies tokens and tracks their expiry.
pub struct Simple {
    last_used: Mutex<LastUsed>,
    started: Instant,
    started_wall_ms: u64,
}

impl Simple {
    /// A token expires when it has not been used for `lifetime`.
    pub fn new(lifetime: Duration) -> Simple {
        let last_used = Mutex::new(LastUsed::new(lifetime));
        Simple { last_used, started: Instant::now(), started_wall_ms: wall_time_ms() }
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
        let mut age = Duration::from_millis(cluster.time_ms.saturating_sub(claim.issued_ms));
        if let Some(at_start_ms) =
            claim.issued_wall_ms().and_then(|issued| self.started_wall_ms.checked_sub(issued))
        {
            let since_start = now.saturating_duration_since(self.started);
            age = age.max(Duration::from_millis(at_start_ms) + since_start);
        }
        let mut last_used = self.last_used.lock();
        last_used.renew(claim.id(), age, now)
    }
}
