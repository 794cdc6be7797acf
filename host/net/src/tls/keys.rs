//! Private keys, in the forms that Go loads.

use std::sync::Arc;

use rustls::crypto::{KeyProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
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
    unsupported::check_key(&certificate)?;
    let key = load(key).map_err(|_| PairError::Key)?;
    if key.public_key().is_some_and(|public| public.as_ref() == certificate.public_key().raw) {
        Ok(key.algorithm())
    } else {
        Err(PairError::Mismatch)
    }
}

fn load(key: &PrivateKeyDer<'_>) -> Result<Arc<dyn SigningKey>, Error> {
    let der = key.secret_der();
    // As in Go, the contents decide the format, not the PEM label.
    let key = PrivateKeyDer::try_from(der).map_err(|reason| Error::General(reason.to_owned()))?;
    aws_lc_rs::sign::any_supported_type(&key)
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
