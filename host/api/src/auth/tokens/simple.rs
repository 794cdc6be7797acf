//! Simple tokens. In etcd these are random strings that each member keeps in memory. Here they are
//! signed, so every member can verify them without coordination, even after a restart.
//!
//! ```text
//! base64url( issued_ms: 8 bytes | term: 8 | lifetime_s: 4 | nonce: 4 | user name | HMAC-SHA256 )
//! ```
//!
//! The MAC also covers the user's password hash and the revision at which authentication was last
//! disabled. A token therefore becomes invalid when the password changes, the user is deleted or
//! authentication is disabled. The key belongs to the cluster.
//!
//! Invariant: an expired token stays expired. Its age is known only if the replicated clock has run since the
//! token's term, so a restart of all members ends it. A longer `--auth-token-ttl` does not extend it.

use std::time::{Duration, Instant};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Buf;
use parking_lot::Mutex;
use proto::instar::kv::AuthUser;

use super::claim::{Claim, Cluster, Login, Proof, SimpleProof};
use super::last_used::LastUsed;

const MAC_BYTES: usize = 32;
/// The one bit of the nonce that is not random.
const MAY_SIGN_OUT: u32 = 1;

pub fn read(token: &str) -> Option<Claim> {
    let mut payload = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
    let mac = *payload.last_chunk::<MAC_BYTES>()?;
    payload.truncate(payload.len() - MAC_BYTES);
    let mut rest = &payload[..];
    let (issued_ms, term) = (rest.try_get_u64().ok()?, rest.try_get_u64().ok()?);
    let (lifetime_s, nonce) = (rest.try_get_u32().ok()?, rest.try_get_u32().ok()?);
    Some(Claim {
        user: str::from_utf8(rest).ok()?.to_owned(),
        id: *mac.first_chunk()?,
        lifetime: Duration::from_secs(lifetime_s.into()),
        may_sign_out: nonce & MAY_SIGN_OUT != 0,
        proof: Proof::Simple(SimpleProof { issued_ms, term, payload, mac }),
    })
}

/// The input of the MAC. The length prefix keeps the boundary between payload and hash unambiguous.
fn signed(payload: &[u8], user: &AuthUser) -> Vec<u8> {
    let length = payload.len() as u64;
    let ended = user.ended_revision;
    [&length.to_be_bytes(), payload, &ended.to_be_bytes(), &user.password_hash].concat()
}

/// Issues and verifies tokens, and tracks their expiry.
pub struct Simple {
    lifetime: Duration,
    last_used: Mutex<LastUsed>,
}

impl Simple {
    /// A token expires when it has not been used for `lifetime`.
    pub fn new(lifetime: Duration) -> Simple {
        Simple { lifetime, last_used: Mutex::new(LastUsed::new(lifetime)) }
    }

    /// Returns `None` if the cluster has no key yet.
    pub fn sign(&self, login: Login<'_>, cluster: Cluster) -> Option<String> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &cluster.key?);
        let lifetime_s = u32::try_from(self.lifetime.as_secs()).unwrap_or(u32::MAX);
        let nonce = rand::random::<u32>() & !MAY_SIGN_OUT | u32::from(login.may_sign_out);
        let mut token = [
            &cluster.clock.time_ms.to_be_bytes()[..],
            &cluster.term.to_be_bytes(),
            &lifetime_s.to_be_bytes(),
            &nonce.to_be_bytes(),
            login.name.as_bytes(),
        ]
        .concat();
        let mac = hmac::sign(&key, &signed(&token, login.user));
        token.extend_from_slice(mac.as_ref());
        Some(BASE64_URL_SAFE_NO_PAD.encode(token))
    }

    /// Whether a token is valid and unexpired. Accepting a token renews it.
    pub(super) fn accepts(
        &self,
        claim: &Claim,
        proof: &SimpleProof,
        user: &AuthUser,
        cluster: Cluster,
    ) -> bool {
        self.accepts_at(claim, proof, user, cluster, Instant::now())
    }

    pub(super) fn accepts_at(
        &self,
        claim: &Claim,
        proof: &SimpleProof,
        user: &AuthUser,
        Cluster { key, clock, .. }: Cluster,
        now: Instant,
    ) -> bool {
        let Some(key) = key else { return false };
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
        if hmac::verify(&key, &signed(&proof.payload, user), &proof.mac).is_err()
            || proof.term < clock.since_term
        {
            return false;
        }
        let age = Duration::from_millis(clock.time_ms.saturating_sub(proof.issued_ms));
        self.last_used.lock().renew(claim.id, age, claim.lifetime, now)
    }
}
