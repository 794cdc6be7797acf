//! JSON Web Tokens (RFC 7519) with etcd's claims, signed with the operator's keys
//! (server/auth/jwt.go). Other programs that have the keys can issue and verify them too.
//!
//! A token expires by the wall clock. It also carries the auth revision at which it was issued, so
//! its user must authenticate again after any change to users or permissions.

mod keys;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use instar_config::JwtConfig;
use jsonwebtoken::dangerous::insecure_decode_claims;
use jsonwebtoken::{Algorithm, Header};
use proto::instar::kv::Identity;
use serde_json::{Value, json};

pub use self::keys::JwtError;
use self::keys::Keys;

/// Issues and verifies tokens with one algorithm and key.
pub struct Jwt {
    algorithm: Algorithm,
    keys: Keys,
    ttl: Duration,
}

impl Jwt {
    /// Loads the keys.
    ///
    /// # Errors
    /// The sign method is unsupported, or a key is missing or does not fit the method.
    pub fn new(config: &JwtConfig) -> Result<Jwt, JwtError> {
        let method = &config.sign_method;
        let algorithm = method.parse().map_err(|_| JwtError::Method(method.clone()))?;
        Ok(Jwt { algorithm, keys: Keys::load(algorithm, config)?, ttl: config.ttl })
    }

    /// Issues a token for a user. Returns `None` if this member has no signing key.
    pub fn sign(&self, user: &str, auth_revision: u64) -> Option<String> {
        self.sign_at(user, auth_revision, now())
    }

    fn sign_at(&self, user: &str, auth_revision: u64, now: Duration) -> Option<String> {
        let expiry_s = now.saturating_add(self.ttl).as_secs();
        let claims = json!({ "exp": expiry_s, "revision": auth_revision, "username": user });
        jsonwebtoken::encode(&Header::new(self.algorithm), &claims, self.keys.signing()?).ok()
    }

    /// Returns the token's user, or `None` if the token is invalid or expired.
    pub fn verify(&self, token: &str) -> Option<Identity> {
        self.verify_at(token, now())
    }

    fn verify_at(&self, token: &str, now: Duration) -> Option<Identity> {
        let claims = self.verified_claims(token)?;
        let time = |name: &str| match claims.get(name) {
            None => Some(None),
            Some(seconds) => seconds.as_f64().map(Some),
        };
        let now_s = now.as_secs_f64();
        if time("exp")?.is_some_and(|expiry| now_s >= expiry)
            || time("nbf")?.is_some_and(|not_before| now_s < not_before)
        {
            return None;
        }
        let user = claims.get("username")?.as_str()?.to_owned();
        Some(Identity { user, auth_revision: claims.get("revision")?.as_f64()? as u64 })
    }

    /// Returns the claims if the signature is valid.
    ///
    /// `jsonwebtoken::decode` differs from etcd: it rejects tokens for header fields that are
    /// irrelevant here, such as a numeric `kid`, and accepts a token for a second after its `exp`.
    fn verified_claims(&self, token: &str) -> Option<Value> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, _) = signed.split_once('.').filter(|(_, claims)| !claims.contains('.'))?;
        let header = BASE64_URL_SAFE_NO_PAD.decode(header).ok()?;
        let header: Value = serde_json::from_slice(&header).ok()?;
        // The header must name the configured algorithm. It never selects one.
        if header.get("alg")?.as_str()?.parse::<Algorithm>().ok()? != self.algorithm {
            return None;
        }
        let key = self.keys.verifying();
        match jsonwebtoken::crypto::verify(signature, signed.as_bytes(), key, self.algorithm) {
            Ok(true) => insecure_decode_claims(token).ok(),
            Ok(false) | Err(_) => None,
        }
    }
}

/// Wall-clock time since the Unix epoch.
fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests;
