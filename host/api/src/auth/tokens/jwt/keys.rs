//! Loads the JWT keys that `--auth-token` names.
//!
//! Private keys are PEM files in PKCS #1, PKCS #8 or SEC 1 format. Public keys are PEM files with a
//! SubjectPublicKeyInfo, a PKCS #1 RSA key or a certificate. An HMAC secret is a file's raw bytes.

use std::fs;
use std::path::{Path, PathBuf};

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair,
};
use instar_config::JwtConfig;
use instar_net::tls::PublicKey;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::der_parser::parse_der;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION,
    OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};

/// Why the JWT keys cannot be used. Each message starts with etcd's text.
#[derive(Debug, thiserror::Error)]
pub enum JwtError {
    #[error(
        "auth: invalid auth options in --auth-token: unsupported sign-method={0}; use HS, RS or PS \
         with 256, 384 or 512, or ES256, ES384 or EdDSA"
    )]
    Method(String),
    #[error("auth: invalid auth options in --auth-token: {path} cannot be read: {error}")]
    File { path: PathBuf, error: std::io::Error },
    #[error(
        "auth: missing key data; --auth-token=jwt needs priv-key=, or pub-key= to verify tokens \
         without issuing them"
    )]
    MissingKey,
    #[error(
        "auth: public and private keys don't match; see pub-key= and priv-key= in --auth-token"
    )]
    KeyMismatch,
    #[error(
        "auth: invalid auth options in --auth-token: {path} contains no PEM key for {method}; its \
         type and curve must fit sign-method, and an RSA key needs at least 2,048 bits"
    )]
    Key { path: PathBuf, method: String },
}

pub(super) struct Keys {
    signing: Option<EncodingKey>,
    verifying: DecodingKey,
}

impl Keys {
    pub(super) fn load(algorithm: Algorithm, config: &JwtConfig) -> Result<Keys, JwtError> {
        type Constructors = (fn(&[u8]) -> EncodingKey, fn(&[u8]) -> DecodingKey);
        let (signing, verifying): Constructors = match algorithm.family() {
            AlgorithmFamily::Hmac => return Keys::load_secret(config),
            AlgorithmFamily::Rsa => (EncodingKey::from_rsa_der, DecodingKey::from_rsa_der),
            AlgorithmFamily::Ec => (EncodingKey::from_ec_der, DecodingKey::from_ec_der),
            AlgorithmFamily::Ed => (EncodingKey::from_ed_der, DecodingKey::from_ed_der),
        };
        let unusable = |path: &Path| JwtError::Key {
            path: path.to_owned(),
            method: config.sign_method.clone(),
        };
        let mut configured = None;
        if let Some(path) = &config.public_key {
            configured = Some(parse_public(algorithm, &read(path)?).ok_or_else(|| unusable(path))?);
        }
        let Some(path) = &config.private_key else {
            let public = configured.ok_or(JwtError::MissingKey)?;
            return Ok(Keys { signing: None, verifying: verifying(&public) });
        };
        let (private, public) =
            parse_private(algorithm, &read(path)?).ok_or_else(|| unusable(path))?;
        if configured.is_some_and(|configured| configured != public) {
            return Err(JwtError::KeyMismatch);
        }
        Ok(Keys { signing: Some(signing(&private)), verifying: verifying(&public) })
    }

    fn load_secret(config: &JwtConfig) -> Result<Keys, JwtError> {
        let secret = read(config.private_key.as_ref().ok_or(JwtError::MissingKey)?)?;
        // Both fail only for an empty secret.
        match (EncodingKey::from_secret(&secret), DecodingKey::from_secret(&secret)) {
            (Ok(signing), Ok(verifying)) => Ok(Keys { signing: Some(signing), verifying }),
            _ => Err(JwtError::MissingKey),
        }
    }

    /// `None` on a member that only verifies tokens.
    pub(super) fn signing(&self) -> Option<&EncodingKey> {
        self.signing.as_ref()
    }

    pub(super) fn verifying(&self) -> &DecodingKey {
        &self.verifying
    }
}

fn read(path: &Path) -> Result<Vec<u8>, JwtError> {
    fs::read(path).map_err(|error| JwtError::File { path: path.to_owned(), error })
}

/// Returns the private key in the form that `jsonwebtoken` signs with, and its public key.
fn parse_private(algorithm: Algorithm, pem: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let labelled = PrivateKeyDer::from_pem_slice(pem).ok()?;
    // The contents decide the format, not the PEM label.
    let private = PrivateKeyDer::try_from(labelled.secret_der()).ok()?;
    let public = raw_public_key(algorithm, &any_supported_type(&private).ok()?.public_key()?)?;
    let der = private.secret_der();
    let as_pkcs8 = |curve| {
        let pair = EcdsaKeyPair::from_private_key_der(curve, der).ok()?;
        Some(pair.to_pkcs8v1().ok()?.as_ref().to_vec())
    };
    let signing = match (algorithm, &private) {
        (Algorithm::ES256, _) => as_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING)?,
        (Algorithm::ES384, _) => as_pkcs8(&ECDSA_P384_SHA384_FIXED_SIGNING)?,
        (Algorithm::EdDSA, _) | (_, PrivateKeyDer::Pkcs1(_)) => der.to_vec(),
        // The third field of PKCS #8 holds an RSA key in PKCS #1.
        _ => parse_der(der).ok()?.1.as_sequence().ok()?.get(2)?.as_slice().ok()?.to_vec(),
    };
    Some((signing, public))
}

fn parse_public(algorithm: Algorithm, pem: &[u8]) -> Option<Vec<u8>> {
    match PublicKey::from_pem(pem)? {
        PublicKey::Info(info) => raw_public_key(algorithm, &info),
        PublicKey::Rsa(key) => (algorithm.family() == AlgorithmFamily::Rsa).then_some(key),
    }
}

/// Extracts the key from a DER SubjectPublicKeyInfo, if its type and curve fit `algorithm`.
pub(super) fn raw_public_key(algorithm: Algorithm, info: &[u8]) -> Option<Vec<u8>> {
    let (_, info) = SubjectPublicKeyInfo::from_der(info).ok()?;
    let expected = match algorithm {
        Algorithm::ES256 => (OID_KEY_TYPE_EC_PUBLIC_KEY, Some(OID_EC_P256)),
        Algorithm::ES384 => (OID_KEY_TYPE_EC_PUBLIC_KEY, Some(OID_NIST_EC_P384)),
        Algorithm::EdDSA => (OID_SIG_ED25519, None),
        _ if algorithm.family() == AlgorithmFamily::Rsa => (OID_PKCS1_RSAENCRYPTION, None),
        _ => return None,
    };
    // Only an EC key has a curve here. The parameters of an RSA key are NULL.
    let curve = info.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
    let fits =
        info.algorithm.algorithm == expected.0 && (expected.1.is_none() || curve == expected.1);
    fits.then(|| info.subject_public_key.data.to_vec())
}
