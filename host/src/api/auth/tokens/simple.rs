//! Simple tokens. In etcd they are random words that each member keeps in its memory; here they are signed, so that every
//! member knows them without being told, also after a restart.
//!
//! ```text
//! base64url( issued_ms: 8 bytes | random: 16 bytes | user's name | HMAC-SHA256 )
//! ```
//!
//! Signed with these are the user's password hash, and when authentication was last turned off: so a token ends with its
//! user's password, with the user, and with authentication. The key is the cluster's own.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use proto::instar::kv::AuthUser;
use ring::hmac;

use super::Cluster;
use super::last_used::{LastUses, TokenId};

const TIME_BYTES: usize = 8;
const RANDOM_BYTES: usize = 16;
const MAC_BYTES: usize = 32;

/// What a token says.
pub struct Claim {
    pub user: String,
    issued_ms: u64,
    /// All but the MAC.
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

/// What is signed. The length comes first: no payload and hash are those of another pair.
fn signed(payload: &[u8], user: &AuthUser) -> Vec<u8> {
    let (length, ended) = (payload.len() as u64, user.ended_revision);
    [&length.to_be_bytes(), payload, &ended.to_be_bytes(), &user.password_hash].concat()
}

/// A token for a user that the machine knows so. None without the cluster's key.
pub fn sign(name: &str, user: &AuthUser, cluster: Cluster) -> Option<String> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &cluster.key?);
    let random: [u8; RANDOM_BYTES] = rand::random();
    let mut token = [&cluster.time_ms.to_be_bytes(), &random[..], name.as_bytes()].concat();
    let mac = hmac::sign(&key, &signed(&token, user));
    token.extend_from_slice(mac.as_ref());
    Some(BASE64_URL_SAFE_NO_PAD.encode(token))
}

/// How long tokens are good.
pub struct Simple {
    last_uses: Mutex<LastUses>,
}

impl Simple {
    /// A token ends when it was not used for this time.
    pub fn new(lifetime: Duration) -> Simple {
        Simple { last_uses: Mutex::new(LastUses::new(lifetime)) }
    }

    /// Whether a token is right and not over. If it is, that is a use of it.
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
        let mut last_uses = self.last_uses.lock().unwrap_or_else(PoisonError::into_inner);
        last_uses.renew(claim.id(), age, now)
    }
}
