//! Generates certificates for the TLS tests. Each test makes its own.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use instar_config::ClientTls;
use instar_net::discovery::Tls;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, date_time_ymd,
};

use crate::condition::{Condition, DOMAIN};

/// The host name that a client certificate needs when the server checks names.
pub const CLIENT: &str = "client.test";
/// The serial number that `revocations` lists.
pub const REVOKED: u64 = 0x0bad;

/// A certificate authority (CA). It writes all files to one directory.
pub struct Authority {
    pub directory: PathBuf,
    /// The path of the CA certificate.
    pub file: String,
    issuer: Issuer<'static, KeyPair>,
}

/// The paths of a certificate and its key.
pub struct Identity {
    pub cert: String,
    pub key: String,
}

/// Writes a file and returns its path.
pub fn write(path: PathBuf, bytes: impl AsRef<[u8]>) -> Result<String> {
    std::fs::write(&path, bytes)?;
    Ok(path.display().to_string())
}

impl Authority {
    pub fn new(directory: &Path, name: &str) -> Result<Self> {
        let mut params = CertificateParams::new(Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate()?;
        let file = write(directory.join(format!("{name}.pem")), params.self_signed(&key)?.pem())?;
        let issuer = Issuer::new(params, key);
        Ok(Self { directory: directory.to_owned(), file, issuer })
    }

    /// Issues a localhost certificate with the common name `name`, replacing any earlier one of
    /// that name.
    pub fn sign(
        &self,
        name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Result<Identity> {
        let mut names = ["localhost", "127.0.0.1", CLIENT].map(str::to_owned).to_vec();
        if Condition::current().is_some_and(Condition::has_names) {
            names.push(format!("*{DOMAIN}"));
        }
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let key = KeyPair::generate()?;
        let cert = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Identity {
            cert: write(self.directory.join(format!("{name}.cert")), cert)?,
            key: write(self.directory.join(format!("{name}.key")), key.serialize_pem())?,
        })
    }

    pub fn revocations(&self) -> Result<String> {
        self.revoke(REVOKED)
    }

    /// Writes a list that names only this serial number, in place of the earlier one.
    pub fn revoke(&self, serial: u64) -> Result<String> {
        let revoked = RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2090, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        write(self.directory.join("crl"), list.signed_by(&self.issuer)?.der())
    }

    /// The configuration of a client that trusts this CA and presents `client`.
    pub fn client_tls(&self, client: &Identity) -> Result<Tls> {
        let (cert, key, cacert) = (client.cert.clone(), client.key.clone(), self.file.clone());
        Tls::read(&ClientTls { cert, key, cacert, ..ClientTls::default() })?.context("no TLS")
    }

    /// Returns the etcdctl flags that trust this CA and present `client`.
    pub fn flags(&self, client: &Identity) -> Vec<String> {
        let Identity { cert, key } = client;
        vec![format!("--cacert={}", self.file), format!("--cert={cert}"), format!("--key={key}")]
    }
}
