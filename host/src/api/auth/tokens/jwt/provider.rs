//! The crypto provider for `jsonwebtoken`, on ring.
//!
//! The crate's own providers need aws-lc, or the `rsa` crate, whose signing is not constant-time
//! (RUSTSEC-2023-0071). Private keys are loaded through rustls, which adds SEC 1 to ring's formats.

use std::sync::Arc;

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::signature::{Error as SignatureError, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey};
use ring::{hmac, signature};
use rustls::SignatureScheme;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;
use x509_parser::prelude::FromDer;
use x509_parser::signature_value::EcdsaSigValue;

/// `KeyUtils` serves only JWKs, which are not used here.
static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |algorithm, key| Ok(Box::new(RingKey::signer(*algorithm, key)?)),
    verifier_factory: |algorithm, key| Ok(Box::new(RingKey::verifier(*algorithm, key)?)),
    key_utils: KeyUtils::new_unimplemented(),
};

/// Must run before any token is signed or verified.
pub(super) fn install() {
    // Fails only if an earlier call installed it.
    let _ = PROVIDER.install_default();
}

/// Parses a DER private key in PKCS #1, PKCS #8 or SEC 1 format.
pub(super) fn signing_key(der: &[u8]) -> Option<Arc<dyn SigningKey>> {
    any_supported_type(&PrivateKeyDer::try_from(der).ok()?).ok()
}

#[derive(Clone, Copy)]
enum Scheme {
    Hmac(hmac::Algorithm),
    KeyPair(SignatureScheme, &'static dyn signature::VerificationAlgorithm),
}

impl Scheme {
    fn of(algorithm: Algorithm) -> Result<Scheme> {
        use Scheme::{Hmac, KeyPair};
        use SignatureScheme as Sign;
        use signature as verify;
        Ok(match algorithm {
            Algorithm::HS256 => Hmac(hmac::HMAC_SHA256),
            Algorithm::HS384 => Hmac(hmac::HMAC_SHA384),
            Algorithm::HS512 => Hmac(hmac::HMAC_SHA512),
            Algorithm::RS256 => {
                KeyPair(Sign::RSA_PKCS1_SHA256, &verify::RSA_PKCS1_2048_8192_SHA256)
            }
            Algorithm::RS384 => {
                KeyPair(Sign::RSA_PKCS1_SHA384, &verify::RSA_PKCS1_2048_8192_SHA384)
            }
            Algorithm::RS512 => {
                KeyPair(Sign::RSA_PKCS1_SHA512, &verify::RSA_PKCS1_2048_8192_SHA512)
            }
            Algorithm::PS256 => KeyPair(Sign::RSA_PSS_SHA256, &verify::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => KeyPair(Sign::RSA_PSS_SHA384, &verify::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => KeyPair(Sign::RSA_PSS_SHA512, &verify::RSA_PSS_2048_8192_SHA512),
            Algorithm::ES256 => {
                KeyPair(Sign::ECDSA_NISTP256_SHA256, &verify::ECDSA_P256_SHA256_FIXED)
            }
            Algorithm::ES384 => {
                KeyPair(Sign::ECDSA_NISTP384_SHA384, &verify::ECDSA_P384_SHA384_FIXED)
            }
            Algorithm::EdDSA => KeyPair(Sign::ED25519, &verify::ED25519),
            _ => return Err(ErrorKind::InvalidAlgorithm.into()),
        })
    }
}

/// A secret, private key or public key, bound to one algorithm.
struct RingKey {
    algorithm: Algorithm,
    key: Key,
}

enum Key {
    Secret(hmac::Key),
    Private(Box<dyn rustls::sign::Signer>),
    Public(signature::UnparsedPublicKey<Vec<u8>>),
}

impl RingKey {
    fn signer(algorithm: Algorithm, key: &EncodingKey) -> Result<RingKey> {
        let key = match Scheme::of(algorithm)? {
            Scheme::Hmac(hash) => Key::Secret(hmac::Key::new(hash, key.as_bytes())),
            Scheme::KeyPair(scheme, _) => {
                let signer =
                    signing_key(key.as_bytes()).and_then(|key| key.choose_scheme(&[scheme]));
                Key::Private(signer.ok_or(ErrorKind::InvalidKeyFormat)?)
            }
        };
        Ok(RingKey { algorithm, key })
    }

    fn verifier(algorithm: Algorithm, key: &DecodingKey) -> Result<RingKey> {
        // A public key must never serve as an HMAC secret.
        if key.family() != algorithm.family() {
            return Err(ErrorKind::InvalidKeyFormat.into());
        }
        let bytes = key.try_get_as_bytes()?;
        let key = match Scheme::of(algorithm)? {
            Scheme::Hmac(hash) => Key::Secret(hmac::Key::new(hash, bytes)),
            Scheme::KeyPair(_, scheme) => {
                Key::Public(signature::UnparsedPublicKey::new(scheme, bytes.to_vec()))
            }
        };
        Ok(RingKey { algorithm, key })
    }
}

impl Signer<Vec<u8>> for RingKey {
    fn try_sign(&self, message: &[u8]) -> std::result::Result<Vec<u8>, SignatureError> {
        let signature = match &self.key {
            Key::Secret(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Key::Private(key) => {
                key.sign(message).ok().and_then(|signature| match self.algorithm {
                    Algorithm::ES256 => fixed_width(&signature, 32),
                    Algorithm::ES384 => fixed_width(&signature, 48),
                    _ => Some(signature),
                })
            }
            Key::Public(_) => None,
        };
        signature.ok_or_else(SignatureError::new)
    }
}

impl Verifier<Vec<u8>> for RingKey {
    fn verify(
        &self,
        message: &[u8],
        signature: &Vec<u8>,
    ) -> std::result::Result<(), SignatureError> {
        let is_valid = match &self.key {
            Key::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Key::Public(key) => key.verify(message, signature).is_ok(),
            Key::Private(_) => false,
        };
        if is_valid { Ok(()) } else { Err(SignatureError::new()) }
    }
}

impl JwtSigner for RingKey {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl JwtVerifier for RingKey {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

/// Converts a DER ECDSA signature to the form of RFC 7518: `r` and `s`, each of `width` bytes.
fn fixed_width(der: &[u8], width: usize) -> Option<Vec<u8>> {
    let (_, signature) = EcdsaSigValue::from_der(der).ok()?;
    let mut fixed = Vec::with_capacity(2 * width);
    for number in [signature.r.as_ref(), signature.s.as_ref()] {
        // DER puts a zero before a number whose top bit is set.
        let number = number.strip_prefix(&[0]).unwrap_or(number);
        fixed.resize(fixed.len() + width.checked_sub(number.len())?, 0);
        fixed.extend_from_slice(number);
    }
    Some(fixed)
}
