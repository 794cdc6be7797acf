//! Private keys, in the forms that Go loads.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::pkcs8::{EncodePrivateKey, EncodePublicKey};
use rustls::crypto::{KeyProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use thiserror::Error;

use super::names::parse;
use super::unsupported::{self, Unsupported};

/// Why a certificate and a private key cannot be used together.
#[derive(Debug, Error)]
pub enum PairError {
    #[error("tls: private key does not match public key")]
    Mismatch,
    #[error("the certificate is malformed")]
    Certificate,
    #[error("the private key is malformed, or of an unsupported kind")]
    Key,
    #[error("the certificate has {0}")]
    Unsupported(#[from] Unsupported),
}

/// Checks that the key is usable and belongs to the certificate. Returns its algorithm.
///
/// Every key must pass this check before rustls gets it, because `Keys` disables rustls's own.
pub(crate) fn check_pair(
    certificate: &CertificateDer<'_>,
    key: &PrivateKeyDer<'_>,
) -> Result<SignatureAlgorithm, PairError> {
    let certificate = parse(certificate).map_err(|_| PairError::Certificate)?;
    unsupported::check_own_key(&certificate)?;
    let key = load(key).map_err(|_| PairError::Key)?;
    match key.public_key().is_some_and(|public| public.as_ref() == certificate.public_key().raw) {
        true => Ok(key.algorithm()),
        false => Err(PairError::Mismatch),
    }
}

fn load(key: &PrivateKeyDer<'_>) -> Result<Arc<dyn SigningKey>, Error> {
    let der = key.secret_der();
    // As in Go, the contents decide the format, not the PEM label.
    let key = PrivateKeyDer::try_from(der).map_err(|reason| Error::General(reason.to_owned()))?;
    ring::sign::any_supported_type(&key).or_else(|error| {
        // ring rejects an EC key that omits its public half, as those from Java do.
        let completed = p256::SecretKey::from_der(der)
            .map(|key| key.to_pkcs8_der())
            .or_else(|_| p384::SecretKey::from_der(der).map(|key| key.to_pkcs8_der()));
        match (completed, p521::SecretKey::from_der(der)) {
            (Ok(Ok(key)), _) => {
                ring::sign::any_ecdsa_type(&PrivateKeyDer::Pkcs8(key.as_bytes().into()))
            }
            (_, Ok(key)) => Ok(Arc::new(P521(key.into())) as _),
            _ => Err(error),
        }
    })
}

/// Loads keys for rustls, and withholds their public halves. rustls would compare these with the
/// certificate, and fail on a certificate that webpki cannot parse.
#[derive(Debug)]
pub(super) struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        Ok(Arc::new(WithoutPublicKey(load(&key)?)))
    }
}

#[derive(Debug)]
struct WithoutPublicKey(Arc<dyn SigningKey>);

impl SigningKey for WithoutPublicKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        self.0.choose_scheme(offered)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.0.algorithm()
    }
}

#[derive(Debug, Clone)]
struct P521(p521::ecdsa::SigningKey);

impl SigningKey for P521 {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.0.verifying_key().to_public_key_der().ok()?.into_vec().into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521 {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: p521::ecdsa::DerSignature =
            self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
