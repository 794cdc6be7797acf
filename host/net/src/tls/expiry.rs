//! When the configured certificates expire, for a metric.

use std::path::{Path, PathBuf};

use instar_config::{OwnCertificate, TransportSecurity};

use super::{files, names};

/// A file of certificates that a TLS flag names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificateFile {
    /// A certificate with its chain, all of which must be valid.
    Chain(PathBuf),
    /// Trusted CAs. The file may keep an expired one next to its successor.
    Authorities(PathBuf),
}

impl CertificateFile {
    pub fn all_of(security: &TransportSecurity) -> Vec<CertificateFile> {
        let mut all = Vec::new();
        if let OwnCertificate::Files(own) = &security.certificate {
            all.push(Self::Chain(own.cert.clone()));
        }
        all.extend(security.client_certificate.iter().map(|own| Self::Chain(own.cert.clone())));
        all.extend(security.trusted_ca_file.clone().map(Self::Authorities));
        all
    }

    pub fn path(&self) -> &Path {
        let (Self::Chain(path) | Self::Authorities(path)) = self;
        path
    }

    /// Reads the file, and returns seconds since 1970. `None` if it has no valid certificate.
    pub fn expiry(&self) -> Option<i64> {
        let certificates = files::certificates(self.path()).ok()?;
        let parsed = certificates.iter().filter_map(|certificate| names::parse(certificate).ok());
        let times = parsed.map(|certificate| certificate.validity().not_after.timestamp());
        match self {
            Self::Chain(_) => times.min(),
            Self::Authorities(_) => times.max(),
        }
    }
}
