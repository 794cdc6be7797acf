//! Certificate checks beyond the signature: revocation, allowed names, and the peer's address.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use instar_config::{AllowedNames, NameKind, TransportSecurity};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError as Rejection, Error, OtherError};
use thiserror::Error;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::{CertificateError, files};
use crate::dns;

#[derive(Debug)]
pub(super) struct Rules {
    allowed: AllowedNames,
    pub(super) revoked: BTreeSet<Vec<u8>>,
}

/// A reason to reject a certificate, for which rustls has no readable text.
#[derive(Error)]
#[error("{0}")]
pub(super) struct Reason(pub(super) &'static str);

const NOT_ALLOWED: Reason =
    Reason("client certificate authentication failed: it has none of the allowed names");

/// rustls formats this error with `Debug` in its own message.
impl fmt::Debug for Reason {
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

    /// The allowed names without the CRL: etcd applies the CRL only to incoming connections.
    pub(super) fn names_only(security: &TransportSecurity) -> Rules {
        Rules { allowed: security.allowed_names.clone(), revoked: BTreeSet::new() }
    }

    /// Checks a certificate and its chain, after their signatures have been verified.
    pub(super) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        if !self.revoked.is_empty() {
            for each in std::iter::once(certificate).chain(chain) {
                if self.revoked.contains(&files::serial(parse(each)?.raw_serial())) {
                    return Err(Rejection::Revoked.into());
                }
            }
        }
        if is_allowed(&self.allowed, certificate)? {
            Ok(())
        } else {
            Err(Rejection::Other(OtherError(Arc::new(NOT_ALLOWED))).into())
        }
    }
}

pub(super) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    match x509_parser::parse_x509_certificate(certificate) {
        Ok((_, parsed)) => Ok(parsed),
        Err(_) => Err(Rejection::BadEncoding.into()),
    }
}

fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    certificate.subject().iter_common_name().last().and_then(|name| name.as_str().ok())
}

/// A name of the first of these kinds that the certificate has. Among several, it is the first that
/// is `allowed`: a certificate must not be admitted by one name and then act as another.
pub(super) fn name_of(
    certificate: &CertificateDer<'_>,
    kinds: &[NameKind],
    allowed: &AllowedNames,
) -> Option<String> {
    let certificate = parse(certificate).ok()?;
    let Names { hosts, uris, .. } = Names::of(&certificate);
    let name = kinds.iter().find_map(|kind| match (kind, allowed) {
        (NameKind::CommonName, _) => common_name(&certificate),
        (NameKind::Uri, AllowedNames::Uris(patterns)) => {
            uris.iter().find(|uri| is_allowed_uri(patterns, uri)).map(String::as_str)
        }
        (NameKind::Uri, _) => uris.first().map(String::as_str),
        (NameKind::Dns, AllowedNames::Hostnames(allowed)) => {
            let is_allowed = |name: &&String| allowed.iter().any(|host| matches_host(name, host));
            // Without such a name, it was admitted by an IP address.
            hosts.iter().find(is_allowed).or(hosts.first()).map(String::as_str)
        }
        (NameKind::Dns, _) => hosts.first().map(String::as_str),
    });
    name.map(str::to_owned)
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
            Ok(hosts.iter().any(|host| names.include(host)))
        }
        AllowedNames::Uris(patterns) => {
            let uris = Names::of(&parse(certificate)?).uris;
            Ok(uris.iter().any(|uri| is_allowed_uri(patterns, uri)))
        }
    }
}

fn is_allowed_uri(patterns: &[String], uri: &str) -> bool {
    patterns.iter().any(|pattern| matches_uri(pattern, uri))
}

/// Whether a certificate's DNS name is for `host`, by Go's rules. A wildcard stands for exactly one
/// label. Unlike in webpki, a single label may follow it, as in `*.etcd` for the pods of a
/// Kubernetes service.
fn matches_host(name: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
    name.eq_ignore_ascii_case(host) || wildcard.is_some_and(|it| name.eq_ignore_ascii_case(&it))
}

fn matches_uri(pattern: &str, uri: &str) -> bool {
    let Some(parent) = pattern.strip_suffix('*') else { return pattern == uri };
    uri.strip_prefix(parent).is_some_and(|rest| rest.split('/').all(|it| !matches!(it, "" | "..")))
}

/// Checks that a server's certificate is for the name or address that was dialled.
pub(super) fn check_server_name(
    certificate: &CertificateDer<'_>,
    name: &ServerName<'_>,
) -> Result<(), Error> {
    let names = Names::of(&parse(certificate)?);
    if names.include(&name.to_str()) {
        return Ok(());
    }
    let addresses = names.addresses.iter().map(IpAddr::to_string);
    let presented = names.hosts.into_iter().chain(addresses).collect();
    Err(Rejection::NotValidForNameContext { expected: name.to_owned(), presented }.into())
}

/// A certificate's subject alternative names.
#[derive(Debug, Default)]
struct Names {
    hosts: Vec<String>,
    addresses: Vec<IpAddr>,
    uris: Vec<String>,
}

impl Names {
    fn of(certificate: &X509Certificate<'_>) -> Names {
        let mut names = Names::default();
        let Ok(Some(alternatives)) = certificate.subject_alternative_name() else { return names };
        for name in &alternatives.value.general_names {
            match name {
                GeneralName::DNSName(host) => names.hosts.push((*host).to_owned()),
                GeneralName::IPAddress(bytes) => names.addresses.extend(address(bytes)),
                GeneralName::URI(uri) => names.uris.push((*uri).to_owned()),
                _ => {}
            }
        }
        names
    }

    /// Whether a host name or address matches.
    fn include(&self, host: &str) -> bool {
        if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
            return self.addresses.contains(&address.to_canonical());
        }
        self.hosts.iter().any(|name| matches_host(name, host))
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(|bytes| IpAddr::from(bytes).to_canonical()),
        _ => None,
    }
}

#[derive(Debug, Error)]
pub(super) enum AddressError {
    #[error(transparent)]
    Certificate(#[from] Error),
    #[error(
        "tls: \"{address}\" does not match any of DNSNames {hosts:?} and addresses {addresses:?}; \
         --peer-skip-client-san-verification disables this check"
    )]
    Mismatch { address: IpAddr, hosts: Vec<String>, addresses: Vec<IpAddr> },
}

/// Checks that a certificate matches the connection's source address, as etcd does for peers: by IP
/// address, forward lookup or reverse lookup. A certificate without host names and addresses matches
/// any address.
pub(super) async fn check_address(
    certificate: &CertificateDer<'_>,
    address: IpAddr,
) -> Result<(), AddressError> {
    let names = Names::of(&parse(certificate)?);
    let is_for_all = names.hosts.is_empty() && names.addresses.is_empty();
    if is_for_all || names.addresses.contains(&address) {
        return Ok(());
    }
    let hosts = names.hosts.iter().filter(|host| !host.starts_with("*."));
    let lookups = Vec::from_iter(hosts.map(|host| tokio::net::lookup_host((host.clone(), 0))));
    let mut lookups = stream::iter(lookups).buffer_unordered(crate::limits::CONCURRENT_LOOKUPS);
    while let Some(found) = lookups.next().await {
        if found.is_ok_and(|mut found| found.any(|found| found.ip().to_canonical() == address)) {
            return Ok(());
        }
    }
    // The reverse lookup blocks.
    let own = if names.hosts.is_empty() {
        Vec::new()
    } else {
        let lookup = tokio::task::spawn_blocking(move || dns::names(address));
        lookup.await.unwrap_or_default()
    };
    if own.iter().any(|own| names.hosts.iter().any(|host| covers(host, own))) {
        Ok(())
    } else {
        Err(AddressError::Mismatch { address, hosts: names.hosts, addresses: names.addresses })
    }
}

/// Whether a certificate's name matches a host name. As in etcd, a wildcard matches any number of
/// labels.
fn covers(host: &str, own: &str) -> bool {
    match host.strip_prefix('*') {
        Some(rest) if rest.starts_with('.') => own.ends_with(rest),
        _ => own == host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_matches_exactly_or_below_a_wildcard() {
        assert!(matches_uri("spiffe://a/db", "spiffe://a/db"));
        assert!(!matches_uri("spiffe://a/db", "spiffe://a/db/0"));
        for (uri, expected) in [
            ("spiffe://a/db/0", true),
            ("spiffe://a/db/0/x", true),
            ("spiffe://a/db", false),
            ("spiffe://a/db/", false),
            ("spiffe://a/dbx/0", false),
            ("spiffe://a/db/../web", false),
        ] {
            assert_eq!(matches_uri("spiffe://a/db/*", uri), expected, "{uri}");
        }
    }
}
