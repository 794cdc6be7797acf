//! The two CAs of a cluster, and the certificates that they sign.
//!
//! Invariant: a certificate works only in its own role. A client's does not open the peer port, and a
//! member's does not log in as a user.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

use super::folder::{self, AUTHORITIES};
use crate::command_line::Invocation;
use crate::failure::Failure;

const AUTHORITY_DAYS: u64 = 20 * 365;
/// A host's clock may be behind.
const BACKDATING: Duration = Duration::from_hours(1);

#[derive(Clone, Copy)]
pub enum Side {
    Peer,
    Client,
}

impl Side {
    /// The name of the CA's files, without the extension.
    pub fn file(self) -> &'static str {
        match self {
            Self::Peer => "peer-ca",
            Self::Client => "client-ca",
        }
    }

    fn parameters(self) -> CertificateParams {
        let mut parameters = parameters(&format!("Instar {}", self.file()), AUTHORITY_DAYS);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        parameters
    }
}

#[derive(Clone, Copy)]
pub enum Role {
    Server,
    Peer,
    Client,
}

impl Role {
    /// The name of the certificate's files, without the extension.
    fn file(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Peer => "peer",
            Self::Client => "client",
        }
    }

    fn side(self) -> Side {
        match self {
            Self::Peer => Side::Peer,
            Self::Server | Self::Client => Side::Client,
        }
    }
}

/// Whom a certificate names.
pub struct Subject<'a> {
    pub role: Role,
    pub name: &'a str,
    pub hosts: Vec<String>,
}

pub struct Authorities {
    /// The issuer and the certificate of each CA, indexed by `Side`.
    sides: Vec<(Issuer<'static, KeyPair>, String)>,
    valid_days: u64,
}

impl Authorities {
    /// Writes new CAs under `directory`.
    pub fn create(directory: &Path) -> Result<(), Failure> {
        for side in [Side::Peer, Side::Client] {
            let key = KeyPair::generate().map_err(unusable)?;
            let certificate = side.parameters().self_signed(&key).map_err(unusable)?;
            let path = directory.join(AUTHORITIES).join(side.file());
            folder::write(&path.with_extension("key"), &key.serialize_pem())?;
            folder::write(&path.with_extension("crt"), &certificate.pem())?;
        }
        Ok(())
    }

    pub fn open(invocation: &Invocation, directory: &Path) -> Result<Self, Failure> {
        let valid_days = invocation.unsigned("valid-days");
        if !(1..=AUTHORITY_DAYS).contains(&valid_days) {
            return Err(Failure::arguments(format!(
                "--valid-days must be from 1 to {AUTHORITY_DAYS}"
            )));
        }
        let open = |side: Side| {
            let path = directory.join(AUTHORITIES).join(side.file());
            let key = read_key(&path.with_extension("key"))?;
            Ok((Issuer::new(side.parameters(), key), folder::read(&path.with_extension("crt"))?))
        };
        let sides: Result<_, Failure> = [Side::Peer, Side::Client].into_iter().map(open).collect();
        let sides =
            sides.map_err(|it| it.with_hint("name the directory that `init` has written"))?;
        Ok(Self { sides, valid_days })
    }

    /// Writes a new key, its certificate and that of its CA into a new folder.
    pub fn issue(&self, folder: &Path, subject: Subject<'_>) -> Result<(), Failure> {
        let key = KeyPair::generate().map_err(unusable)?;
        let (path, side) = (folder.join(subject.role.file()), subject.role.side());
        folder::write(&path.with_extension("key"), &key.serialize_pem())?;
        folder::write(
            &folder.join(side.file()).with_extension("crt"),
            &self.sides[side as usize].1,
        )?;
        self.renew(folder, subject)
    }

    /// The key stays, so that a running server never finds a certificate with another key.
    pub fn renew(
        &self,
        folder: &Path,
        Subject { role, name, hosts }: Subject<'_>,
    ) -> Result<(), Failure> {
        let path = folder.join(role.file());
        let mut parameters = parameters(name, self.valid_days);
        parameters.subject_alt_names =
            CertificateParams::new(hosts).map_err(unusable)?.subject_alt_names;
        // Otherwise it would follow from the key, and revoking one certificate would revoke its renewals.
        parameters.serial_number = Some((rand::random::<u64>() >> 1).into());
        parameters.use_authority_key_identifier_extension = true;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = match role {
            Role::Server => vec![ServerAuth],
            Role::Peer => vec![ServerAuth, ClientAuth],
            Role::Client => vec![ClientAuth],
        };
        let (key, issuer) =
            (read_key(&path.with_extension("key"))?, &self.sides[role.side() as usize].0);
        let certificate = parameters.signed_by(&key, issuer).map_err(unusable)?;
        let (new, path) = (path.with_extension("crt.new"), path.with_extension("crt"));
        folder::write(&new, &certificate.pem())?;
        fs::rename(&new, &path).map_err(folder::failed("write", &path))
    }
}

fn parameters(name: &str, valid_days: u64) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_before = (SystemTime::now() - BACKDATING).into();
    parameters.not_after = (SystemTime::now() + Duration::from_hours(24 * valid_days)).into();
    parameters
}

fn read_key(path: &Path) -> Result<KeyPair, Failure> {
    KeyPair::from_pem(&folder::read(path)?).map_err(|error| {
        Failure::error(format!("{} is not a private key: {error}", path.display()))
    })
}

fn unusable(error: rcgen::Error) -> Failure {
    Failure::error(format!("cannot make a certificate: {error}"))
}
