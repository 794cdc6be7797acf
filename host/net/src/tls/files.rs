//! Reads certificate, key and certificate revocation list (CRL) files.

use std::collections::BTreeSet;
use std::path::Path;

use instar_config::CertificateFiles;
use rustls::SignatureAlgorithm;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::names::parse;
use super::{Authorities, CertificateError, check_pair, unsupported};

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

fn key(path: &Path) -> Result<PrivateKeyDer<'static>, CertificateError> {
    PrivateKeyDer::from_pem_slice(&read(path)?)
        .map_err(|error| CertificateError::Key { path: path.to_owned(), reason: error.to_string() })
}

/// A certificate, its chain and its key.
pub(super) struct Identity {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    pub(super) algorithm: SignatureAlgorithm,
}

/// Reads a certificate and a key, and checks that they belong together.
pub(super) fn identity(own: &CertificateFiles) -> Result<Identity, CertificateError> {
    let (chain, key) = (certificates(&own.cert)?, key(&own.key)?);
    let algorithm = check_pair(&chain[0], &key).map_err(|reason| {
        let (cert, key) = (own.cert.clone(), own.key.clone());
        CertificateError::Pair { cert, key, reason }
    })?;
    Ok(Identity { chain, key, algorithm })
}

/// Reads the trusted certificates from the file, or from the system if there is no file. At least
/// one must be usable.
pub(super) fn authorities(path: Option<&Path>) -> Result<Authorities, CertificateError> {
    let Some(path) = path else {
        let system = Some(Authorities::from_system()).filter(|all| !all.trusted.is_empty());
        return system.ok_or(CertificateError::Authorities);
    };
    let invalid = |error: rustls::Error| CertificateError::Certificate {
        path: path.to_owned(),
        reason: error.to_string(),
    };
    let (mut authorities, mut unusable) = (Authorities::default(), Vec::new());
    for certificate in certificates(path)? {
        if let Ok(parsed) = parse(&certificate)
            && let Err(reason) = unsupported::check_key(&parsed)
        {
            let (path, subject) = (path.to_owned(), parsed.subject().to_string());
            unusable.push(CertificateError::Unsupported { path, subject, reason });
        }
        authorities.add(certificate).map_err(invalid)?;
    }
    if unusable.len() == authorities.trusted.len() {
        return Err(unusable.swap_remove(0));
    }
    for error in unusable {
        tracing::warn!(%error, impact = "connections may fail", "certificates that this CA has signed will be rejected");
    }
    Ok(authorities)
}

/// Reads the serial numbers of a CRL, without leading zeros. As in etcd, its signature and expiry
/// are not checked, because the operator supplied it.
pub(super) fn revoked(path: &Path) -> Result<BTreeSet<Vec<u8>>, CertificateError> {
    let failed =
        |reason: String| CertificateError::RevocationList { path: path.to_owned(), reason };
    let bytes = read(path)?;
    let der = if bytes.starts_with(b"-----BEGIN") {
        CertificateRevocationListDer::from_pem_slice(&bytes)
            .map_err(|error| failed(error.to_string()))?
    } else {
        bytes.into()
    };
    let (_, list) = x509_parser::parse_x509_crl(&der).map_err(|error| failed(error.to_string()))?;
    Ok(list.iter_revoked_certificates().map(|revoked| serial(revoked.raw_serial())).collect())
}

/// Strips the leading zeros of a serial number.
pub(super) fn serial(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().copied().skip_while(|byte| *byte == 0).collect()
}
