//! Tokens that others can read and make as well: JSON Web Tokens (RFC 7519), with etcd's claims, signed with the
//! operator's keys (server/auth/jwt.go).
//!
//! They say until when they are good, by the wall clock, and at which revision of users and permissions they were given
//! out: after the next change their users ask for others.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use instar_config::JwtConfig;
use instar_net::tls::PublicKey;
use proto::instar::kv::Identity;
use ring::{hmac, signature};
use rustls::SignatureScheme;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{AlgorithmIdentifier, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::SigningKey;
use serde_json::{Value, json};

use super::TokenError;

/// Why the operator's keys cannot be used. The first words are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum JwtError {
    #[error(
        "auth: invalid auth options in --auth-token: there is no sign-method={0}; take HS, RS or PS with 256, 384 or 512, \
         ES256, ES384 or EdDSA"
    )]
    Method(String),
    #[error(
        "auth: missing key data; --auth-token=jwt needs priv-key=, or pub-key= to take tokens and give out none"
    )]
    MissingKey,
    #[error(
        "auth: public and private keys don't match; see pub-key= and priv-key= in --auth-token"
    )]
    KeyMismatch,
    #[error(
        "auth: invalid auth options in --auth-token: {path} has no key in PEM that {method} signs with"
    )]
    Key { path: PathBuf, method: String },
}

/// How a signature is made with a pair of keys.
struct Pairwise {
    scheme: SignatureScheme,
    verification: &'static dyn signature::VerificationAlgorithm,
    key: AlgorithmIdentifier,
    /// The bytes of each of a signature's two numbers, where it is made of two; others go as they are.
    number_bytes: Option<usize>,
}

enum Method {
    Shared(hmac::Algorithm),
    Pairwise(Pairwise),
}

impl Method {
    /// By the names of RFC 7518. ES512 is missing in ring.
    fn find(name: &str) -> Option<Method> {
        let rsa = |scheme, verification: &'static signature::RsaParameters| {
            let key = alg_id::RSA_ENCRYPTION;
            Method::Pairwise(Pairwise { scheme, verification, key, number_bytes: None })
        };
        let ecdsa =
            |scheme, verification: &'static signature::EcdsaVerificationAlgorithm, key, bytes| {
                let number_bytes = Some(bytes);
                Method::Pairwise(Pairwise { scheme, verification, key, number_bytes })
            };
        use SignatureScheme as Scheme;
        use signature as by;
        Some(match name {
            "HS256" => Method::Shared(hmac::HMAC_SHA256),
            "HS384" => Method::Shared(hmac::HMAC_SHA384),
            "HS512" => Method::Shared(hmac::HMAC_SHA512),
            "RS256" => rsa(Scheme::RSA_PKCS1_SHA256, &by::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => rsa(Scheme::RSA_PKCS1_SHA384, &by::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => rsa(Scheme::RSA_PKCS1_SHA512, &by::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => rsa(Scheme::RSA_PSS_SHA256, &by::RSA_PSS_2048_8192_SHA256),
            "PS384" => rsa(Scheme::RSA_PSS_SHA384, &by::RSA_PSS_2048_8192_SHA384),
            "PS512" => rsa(Scheme::RSA_PSS_SHA512, &by::RSA_PSS_2048_8192_SHA512),
            "ES256" => {
                let scheme = Scheme::ECDSA_NISTP256_SHA256;
                ecdsa(scheme, &by::ECDSA_P256_SHA256_FIXED, alg_id::ECDSA_P256, 32)
            }
            "ES384" => {
                let scheme = Scheme::ECDSA_NISTP384_SHA384;
                ecdsa(scheme, &by::ECDSA_P384_SHA384_FIXED, alg_id::ECDSA_P384, 48)
            }
            "EdDSA" => Method::Pairwise(Pairwise {
                scheme: Scheme::ED25519,
                verification: &by::ED25519,
                key: alg_id::ED25519,
                number_bytes: None,
            }),
            _ => return None,
        })
    }
}

enum Keys {
    Shared(hmac::Key),
    Pair {
        method: Pairwise,
        public: Vec<u8>,
        /// None: tokens are only taken.
        private: Option<std::sync::Arc<dyn SigningKey>>,
    },
}

/// How tokens are signed.
pub struct Jwt {
    method: String,
    keys: Keys,
    ttl: Duration,
}

impl Jwt {
    /// Reads the keys.
    ///
    /// # Errors
    /// Keys that are not there, or are none for the method.
    pub fn new(config: &JwtConfig) -> Result<Jwt, TokenError> {
        let name = &config.sign_method;
        let method = Method::find(name).ok_or_else(|| JwtError::Method(name.clone()))?;
        let keys = match method {
            Method::Shared(algorithm) => {
                let path = config.private_key.as_ref().ok_or(JwtError::MissingKey)?;
                let key = read(path)?;
                if key.is_empty() {
                    return Err(JwtError::MissingKey.into());
                }
                Keys::Shared(hmac::Key::new(algorithm, &key))
            }
            Method::Pairwise(method) => pair(method, config)?,
        };
        Ok(Jwt { method: name.clone(), keys, ttl: config.ttl })
    }

    /// A token for a user; none if this member has no key to sign with.
    pub fn sign(&self, user: &str, auth_revision: u64) -> Option<String> {
        self.sign_at(user, auth_revision, now())
    }

    fn sign_at(&self, user: &str, auth_revision: u64, now: Duration) -> Option<String> {
        let header = json!({ "alg": self.method, "typ": "JWT" });
        let ends_s = now.saturating_add(self.ttl).as_secs();
        let claims = json!({ "exp": ends_s, "revision": auth_revision, "username": user });
        let encoded = |part: &Value| BASE64_URL_SAFE_NO_PAD.encode(part.to_string());
        let signed = format!("{}.{}", encoded(&header), encoded(&claims));
        let signature = self.keys.sign(signed.as_bytes())?;
        Some(format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Whose token it is; none if it is not right, or over.
    pub fn verify(&self, token: &str) -> Option<Identity> {
        self.verify_at(token, now())
    }

    fn verify_at(&self, token: &str, now: Duration) -> Option<Identity> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let decoded = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part).ok();
        let json = |part: &str| serde_json::from_slice::<Value>(&decoded(part)?).ok();
        // What the token says of its method decides nothing, but has to be so.
        if json(header)?.get("alg")?.as_str()? != self.method
            || !self.keys.verify(signed.as_bytes(), &decoded(signature)?)
        {
            return None;
        }
        let claims = json(claims)?;
        let time = |name: &str| match claims.get(name) {
            None => Some(None),
            Some(seconds) => seconds.as_f64().map(Some),
        };
        let now_s = now.as_secs_f64();
        if time("exp")?.is_some_and(|end| now_s >= end)
            || time("nbf")?.is_some_and(|begin| now_s < begin)
        {
            return None;
        }
        let user = claims.get("username")?.as_str()?.to_owned();
        Some(Identity { user, auth_revision: claims.get("revision")?.as_f64()? as u64 })
    }
}

/// What ends a token.
fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn read(path: &Path) -> Result<Vec<u8>, TokenError> {
    fs::read(path).map_err(|error| TokenError::File { path: path.to_owned(), error })
}

/// The keys of a method that has two. The public one follows from the private one.
fn pair(method: Pairwise, config: &JwtConfig) -> Result<Keys, TokenError> {
    let wrong =
        |path: &Path| JwtError::Key { path: path.to_owned(), method: config.sign_method.clone() };
    let public_of = |info: &SubjectPublicKeyInfoDer<'_>| {
        let (algorithm, key) = public_key(info)?;
        (algorithm == method.key.as_ref()).then(|| key.to_vec())
    };
    let mut given = None;
    if let Some(path) = &config.public_key {
        let key = match PublicKey::from_pem(&read(path)?) {
            Some(PublicKey::Info(info)) => public_of(&info),
            Some(PublicKey::Rsa(key)) => (method.key == alg_id::RSA_ENCRYPTION).then_some(key),
            None => None,
        };
        given = Some(key.ok_or_else(|| wrong(path))?);
    }
    let Some(path) = &config.private_key else {
        let public = given.ok_or(JwtError::MissingKey)?;
        return Ok(Keys::Pair { method, public, private: None });
    };
    let key = PrivateKeyDer::from_pem_slice(&read(path)?).map_err(|_| wrong(path))?;
    let private = any_supported_type(&key).map_err(|_| wrong(path))?;
    let public = private.public_key().as_ref().and_then(public_of).ok_or_else(|| wrong(path))?;
    if given.is_some_and(|given| given != public) {
        return Err(JwtError::KeyMismatch.into());
    }
    Ok(Keys::Pair { method, public, private: Some(private) })
}

impl Keys {
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            Keys::Shared(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Keys::Pair { method, private, .. } => {
                let signer = private.as_ref()?.choose_scheme(&[method.scheme])?;
                let signature = signer.sign(message).ok()?;
                match method.number_bytes {
                    Some(bytes) => two_numbers(&signature, bytes),
                    None => Some(signature),
                }
            }
        }
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Keys::Shared(key) => hmac::verify(key, message, signature).is_ok(),
            Keys::Pair { method, public, .. } => {
                let key = signature::UnparsedPublicKey::new(method.verification, public);
                key.verify(message, signature).is_ok()
            }
        }
    }
}

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 3;
const INTEGER: u8 = 2;

/// The first value in DER, which has to be of this kind, and what is behind it.
fn der(bytes: &[u8], kind: u8) -> Option<(&[u8], &[u8])> {
    let (found, rest) = bytes.split_first()?;
    let (first, rest) = rest.split_first()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(*first), rest),
        0x81..=0x84 => {
            let (length, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
            (length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    if *found == kind { rest.split_at_checked(length) } else { None }
}

/// The algorithm and the key itself of a SubjectPublicKeyInfo.
fn public_key<'a>(info: &'a SubjectPublicKeyInfoDer<'_>) -> Option<(&'a [u8], &'a [u8])> {
    let (info, _) = der(info, SEQUENCE)?;
    let (algorithm, rest) = der(info, SEQUENCE)?;
    let (key, _) = der(rest, BIT_STRING)?;
    // The first byte says how many bits of the last one mean nothing: none.
    Some((algorithm, key.strip_prefix(&[0])?))
}

/// ECDSA's signature as RFC 7518 has it: two numbers of a fixed length, and not in DER.
fn two_numbers(signature: &[u8], number_bytes: usize) -> Option<Vec<u8>> {
    let (numbers, _) = der(signature, SEQUENCE)?;
    let (r, rest) = der(numbers, INTEGER)?;
    let (s, _) = der(rest, INTEGER)?;
    let mut fixed = Vec::with_capacity(2 * number_bytes);
    for number in [r, s] {
        // DER has a zero in front of what would be negative without.
        let number = number.strip_prefix(&[0]).unwrap_or(number);
        let zeros = number_bytes.checked_sub(number.len())?;
        fixed.resize(fixed.len() + zeros, 0);
        fixed.extend_from_slice(number);
    }
    Some(fixed)
}

#[cfg(test)]
mod tests;
