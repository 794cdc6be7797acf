//! JSON Web Tokens (RFC 7519) with etcd's claims, signed with the operator's keys
//! (server/auth/jwt.go). Other programs that have the keys can issue and verify them too.
//!
//! A token expires by the wall clock. It also carries the auth revision at which it was issued, so
//! its user must authenticate again after any change to users or permissions. As in etcd, the root role
//! needs no current revision. A token from Instar therefore also has a claim that ties it to the password.

mod keys;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use instar_apply::fingerprint;
use instar_config::JwtConfig;
use jsonwebtoken::dangerous::insecure_decode_claims;
use jsonwebtoken::{Algorithm, Header};
use proto::instar::kv::AuthUser;
use serde_json::{Value, json};

pub use self::keys::JwtError;
use self::keys::Keys;
use super::claim::{Claim, JwtProof, Login, Proof};

/// Instar's own claims, which the tokens of other issuers need not have.
const PASSWORD: &str = "instar_password";
const MAY_SIGN_OUT: &str = "instar_may_sign_out";

impl JwtProof {
    /// The token's auth revision. `None` if the user's password has changed since.
    pub fn auth_revision_for(&self, user: &AuthUser) -> Option<u64> {
        let is_same = self.password.as_ref().is_none_or(|it| *it == password_claim(user));
        is_same.then_some(self.auth_revision)
    }
}

/// It reveals nothing about the password, because the hash has a random salt.
fn password_claim(user: &AuthUser) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(fingerprint(&[&user.password_hash]))
}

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
    pub fn sign(&self, login: Login<'_>) -> Option<String> {
        self.sign_at(login, now())
    }

    fn sign_at(&self, login: Login<'_>, now: Duration) -> Option<String> {
        let expiry_s = now.saturating_add(self.ttl).as_secs();
        let claims = json!({
            "exp": expiry_s,
            "revision": login.user.auth_revision,
            "username": login.name,
            // A sign-out must not end the token of another login in the same second.
            "jti": rand::random::<u64>().to_string(),
            PASSWORD: password_claim(login.user),
            MAY_SIGN_OUT: login.may_sign_out,
        });
        jsonwebtoken::encode(&Header::new(self.algorithm), &claims, self.keys.signing()?).ok()
    }

    /// Returns `None` if the token is invalid or expired.
    pub fn verify(&self, token: &str) -> Option<Claim> {
        self.verify_at(token, now())
    }

    fn verify_at(&self, token: &str, now: Duration) -> Option<Claim> {
        let claims = self.verified_claims(token)?;
        let time = |name: &str| match claims.get(name) {
            None => Some(None),
            Some(seconds) => seconds.as_f64().map(Some),
        };
        let now_s = now.as_secs_f64();
        let left_s = time("exp")?.unwrap_or(f64::INFINITY) - now_s;
        if left_s <= 0.0 || time("nbf")?.is_some_and(|not_before| now_s < not_before) {
            return None;
        }
        let auth_revision = claims["revision"].as_f64()? as u64;
        let password = claims[PASSWORD].as_str().map(str::to_owned);
        Some(Claim {
            user: claims["username"].as_str()?.to_owned(),
            // Without the signature, of which anyone can make a second valid form with ECDSA.
            id: fingerprint(&[token.rsplit_once('.')?.0.as_bytes()]),
            lifetime: Duration::try_from_secs_f64(left_s).unwrap_or(Duration::MAX),
            may_sign_out: claims[MAY_SIGN_OUT] == true,
            proof: Proof::Jwt(JwtProof { auth_revision, password }),
        })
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
