//! Reads certificate, key and certificate revocation list (CRL) files.

use std::collections::BTreeSet;
use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::{Authorities, CertificateError};

fn read(path: &Path) -> Result<Vec<u8>, CertificateError> {
    std::fs::read(path).map_err(|error| CertificateError::File { path: path.to_owned(), error })
}

/// Reads all certificates in a file. The result is never empty.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let failed = |reason: String| CertificateError::Certificate { path: path.to_owned(), reason };
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    match found {
        Ok(certificates) if certificates.is_empty() => {
            Err(failed("no certificate found".to_owned()))
        }
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(failed(error.to_string())),
    }
}

pub(super) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, CertificateError> {
    PrivateKeyDer::from_pem_slice(&read(path)?)
        .map_err(|error| CertificateError::Key { path: path.to_owned(), reason: error.to_string() })
}

/// Reads the trusted certificates from the file, or from the system if there is no file.
pub(super) fn authorities(path: Option<&Path>) -> Result<Authorities, CertificateError> {
    let Some(path) = path else { return Ok(Authorities::from_system()) };
    let mut authorities = Authorities::default();
    for certificate in certificates(path)? {
        authorities.add(certificate).map_err(|error| CertificateError::Certificate {
            path: path.to_owned(),
            reason: error.to_string(),
        })?;
    }
    Ok(authorities)
}

/// Reads the serial numbers of a CRL, without leading zeros. As in etcd, its signature and expiry
/// are not checked, because the operator supplied it.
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

/// Strips the leading zeros of a serial number.
pub(super) fn serial(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().copied().skip_while(|byte| *byte == 0).collect()
}
