//! Certificates, keys and lists of revoked certificates, as their files have them.

use std::collections::BTreeSet;
use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::{Authorities, CertificateError};

fn read(path: &Path) -> Result<Vec<u8>, CertificateError> {
    std::fs::read(path).map_err(|error| CertificateError::File { path: path.to_owned(), error })
}

/// All certificates of a file; there is one at least.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let failed = |reason: String| CertificateError::Certificate { path: path.to_owned(), reason };
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    match found {
        Ok(certificates) if certificates.is_empty() => Err(failed("there is none".to_owned())),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(failed(error.to_string())),
    }
}

pub(super) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, CertificateError> {
    PrivateKeyDer::from_pem_slice(&read(path)?)
        .map_err(|error| CertificateError::Key { path: path.to_owned(), reason: error.to_string() })
}

/// Whom one trusts: those of the file, or else whom the system trusts.
pub(super) fn authorities(path: Option<&Path>) -> Result<Authorities, CertificateError> {
    let Some(path) = path else { return Ok(Authorities::of_system()) };
    let mut authorities = Authorities::default();
    for certificate in certificates(path)? {
        authorities.add(certificate).map_err(|error| CertificateError::Certificate {
            path: path.to_owned(),
            reason: error.to_string(),
        })?;
    }
    Ok(authorities)
}

/// The serial numbers of a list, without zeros in front. As in etcd, who has signed the list and until when it is valid
/// does not matter: the operator has put it there.
pub(super) fn revoked(path: &Path) -> Result<BTreeSet<Vec<u8>>, CertificateError> {
    let failed =
        |reason: String| CertificateError::RevocationList { path: path.to_owned(), reason };
    let bytes = read(path)?;
    let der = match bytes.starts_with(b"-----BEGIN") {
        true => CertificateRevocationListDer::from_pem_slice(&bytes)
            .map_err(|error| failed(error.to_string()))?,
        false => bytes.into(),
    };
    let (_, list) = x509_parser::parse_x509_crl(&der).map_err(|error| failed(error.to_string()))?;
    Ok(list.iter_revoked_certificates().map(|revoked| serial(revoked.raw_serial())).collect())
}

/// A serial number without zeros in front.
pub(super) fn serial(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().copied().skip_while(|byte| *byte == 0).collect()
}
