//! What a certificate has to be beside being signed by the right authority: not revoked, and for somebody who is let in.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use instar_config::{AllowedNames, TransportSecurity};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError as Refusal, Error, OtherError};
use thiserror::Error;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::{CertificateError, files};
use crate::dns;

#[derive(Debug)]
pub(super) struct Rules {
    allowed: AllowedNames,
    revoked: BTreeSet<Vec<u8>>,
}

#[derive(Error)]
#[error("client certificate authentication failed: it has none of the allowed names")]
struct NotAllowed;

/// In rustls's sentence for the log stands what this says.
impl fmt::Debug for NotAllowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Rules {
    pub(super) fn read(security: &TransportSecurity) -> Result<Rules, CertificateError> {
        let revoked = match &security.crl_file {
            Some(path) => files::revoked(path)?,
            None => BTreeSet::new(),
        };
        Ok(Rules { allowed: security.allowed_names.clone(), revoked })
    }

    /// The same names, with nothing revoked: etcd asks its list about those who connect to it only.
    pub(super) fn names_only(security: &TransportSecurity) -> Rules {
        Rules { allowed: security.allowed_names.clone(), revoked: BTreeSet::new() }
    }

    /// Looks at a certificate whose signatures are in order, and at those that it came with.
    pub(super) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        if !self.revoked.is_empty() {
            for each in std::iter::once(certificate).chain(chain) {
                if self.revoked.contains(&files::serial(parse(each)?.raw_serial())) {
                    return Err(Refusal::Revoked.into());
                }
            }
        }
        match is_allowed(&self.allowed, certificate)? {
            true => Ok(()),
            false => Err(Refusal::Other(OtherError(Arc::new(NotAllowed))).into()),
        }
    }
}

pub(super) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    match x509_parser::parse_x509_certificate(certificate) {
        Ok((_, parsed)) => Ok(parsed),
        Err(_) => Err(Refusal::BadEncoding.into()),
    }
}

fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    certificate.subject().iter_common_name().last().and_then(|name| name.as_str().ok())
}

/// The common name that a certificate is for, if it has one.
pub(super) fn common_name_of(certificate: &CertificateDer<'_>) -> Option<String> {
    common_name(&parse(certificate).ok()?).map(str::to_owned)
}

fn is_allowed(allowed: &AllowedNames, certificate: &CertificateDer<'_>) -> Result<bool, Error> {
    match allowed {
        AllowedNames::Any => Ok(true),
        AllowedNames::CommonNames(names) => {
            let own = common_name(&parse(certificate)?).map(str::to_owned);
            Ok(own.is_some_and(|own| names.contains(&own)))
        }
        AllowedNames::Hostnames(hosts) => {
            let names = Names::of(&parse(certificate)?);
            let parsed = ParsedCertificate::try_from(certificate)?;
            Ok(hosts.iter().any(|host| {
                match ServerName::try_from(host.trim_matches(['[', ']'])) {
                    Ok(host) => verify_server_name(&parsed, &host).is_ok(),
                    // As Go has it, a name with an asterisk stands for the very same one.
                    Err(_) => names.hosts.iter().any(|name| name.eq_ignore_ascii_case(host)),
                }
            }))
        }
    }
}

/// What a certificate is for.
#[derive(Debug, Default)]
struct Names {
    hosts: Vec<String>,
    addresses: Vec<IpAddr>,
}

impl Names {
    fn of(certificate: &X509Certificate<'_>) -> Names {
        let mut names = Names::default();
        let Ok(Some(alternatives)) = certificate.subject_alternative_name() else { return names };
        for name in &alternatives.value.general_names {
            match name {
                GeneralName::DNSName(host) => names.hosts.push((*host).to_owned()),
                GeneralName::IPAddress(bytes) => names.addresses.extend(address(bytes)),
                _ => {}
            }
        }
        names
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Checks that a certificate is for the address that it is shown from, as etcd does with its peers: by the address itself,
/// or by a name that leads to it or that it has. One that names nobody is for everybody.
pub(super) async fn check_address(
    certificate: &CertificateDer<'_>,
    address: IpAddr,
) -> Result<(), String> {
    let names = Names::of(&parse(certificate).map_err(|error| error.to_string())?);
    let is_for_all = names.hosts.is_empty() && names.addresses.is_empty();
    if is_for_all || names.addresses.contains(&address) {
        return Ok(());
    }
    for host in names.hosts.iter().filter(|host| !host.starts_with("*.")) {
        let found = tokio::net::lookup_host((host.as_str(), 0)).await;
        if found.is_ok_and(|mut found| found.any(|found| found.ip().to_canonical() == address)) {
            return Ok(());
        }
    }
    // The system's resolver blocks its thread.
    let own = match names.hosts.is_empty() {
        true => Vec::new(),
        false => {
            let asked = tokio::task::spawn_blocking(move || dns::names(address));
            asked.await.unwrap_or_default()
        }
    };
    match own.iter().any(|own| names.hosts.iter().any(|host| covers(host, own))) {
        true => Ok(()),
        false => Err(format!(
            "tls: \"{address}\" does not match any of DNSNames {:?} and addresses {:?}; \
             --peer-skip-client-san-verification leaves that out",
            names.hosts, names.addresses
        )),
    }
}

/// Whether a name of a certificate stands for this one. An asterisk is for anything here, as in etcd.
fn covers(host: &str, own: &str) -> bool {
    match host.strip_prefix('*') {
        Some(rest) if rest.starts_with('.') => own.ends_with(rest),
        _ => own == host,
    }
}
