//! DNS SRV discovery of a new cluster's members and of client endpoints. The record names match
//! etcd (client/pkg/srv).

use std::net::{SocketAddr, ToSocketAddrs};

use instar_config::{DnsDiscovery, Url};

use super::DiscoveryError;
use crate::dns::{LookupError, Resolver, SrvTarget};

/// Both the TLS and the plaintext SRV lookup failed.
#[derive(Debug, thiserror::Error)]
#[error("dns lookup errors: {secure} and {plain}")]
pub struct EndpointsError {
    secure: Box<LookupError>,
    plain: Box<LookupError>,
}

impl From<EndpointsError> for String {
    fn from(error: EndpointsError) -> Self {
        error.to_string()
    }
}

/// Looks up a domain's client endpoints, those with TLS first. `name` distinguishes several
/// clusters in the domain, and may be empty.
///
/// # Errors
/// Both the TLS and the plaintext lookup fail.
pub fn client_endpoints(domain: &str, name: &str) -> Result<Vec<String>, EndpointsError> {
    endpoints(&Resolver::from_system(), domain, name)
}

pub(super) fn endpoints(
    resolver: &Resolver,
    domain: &str,
    name: &str,
) -> Result<Vec<String>, EndpointsError> {
    let find = |service: &str, scheme: &str| {
        let targets = resolver.targets(&record(service, name, domain))?;
        // Go's client keeps the trailing dot, and prints endpoints with it.
        let endpoint = |target: &SrvTarget| format!("{scheme}://{}.:{}", target.host, target.port);
        Ok::<Vec<String>, LookupError>(targets.iter().map(endpoint).collect())
    };
    match (find("etcd-client-ssl", "https"), find("etcd-client", "http")) {
        (Err(secure), Err(plain)) => {
            Err(EndpointsError { secure: secure.into(), plain: plain.into() })
        }
        (secure, plain) => Ok([secure.unwrap_or_default(), plain.unwrap_or_default()].concat()),
    }
}

/// Looks up the members of a new cluster, in `--initial-cluster` syntax. The record that matches an
/// advertised URL gets this member's name; the others are numbered.
///
/// etcd omits hosts that do not resolve yet, and bootstraps a smaller cluster. Instar keeps them,
/// because all members must get the same cluster regardless of start order.
pub(super) fn members(
    resolver: &Resolver,
    discovery: &DnsDiscovery,
    name: &str,
    advertised: &[Url],
) -> Result<String, DiscoveryError> {
    let find = |service: &str, scheme: &'static str| {
        let targets =
            resolver.targets(&record(service, &discovery.service_name, &discovery.domain))?;
        Ok::<Vec<_>, LookupError>(targets.into_iter().map(|target| (scheme, target)).collect())
    };
    let targets = match (find("etcd-server-ssl", "https"), find("etcd-server", "http")) {
        (Err(secure), Err(plain)) => {
            return Err(DiscoveryError::Records(format!("{secure}; {plain}")));
        }
        (secure, plain) => [secure.unwrap_or_default(), plain.unwrap_or_default()].concat(),
    };
    let own: Vec<SocketAddr> =
        advertised.iter().filter_map(|url| address(url.host(), url.port())).collect();
    let is_own = |target: &SrvTarget| {
        let is_named =
            |url: &Url| url.port() == target.port && url.host().eq_ignore_ascii_case(&target.host);
        advertised.iter().any(is_named)
            || address(&target.host, target.port).is_some_and(|address| own.contains(&address))
    };
    let mut numbers = (0_usize..).map(|number| number.to_string()).filter(|number| number != name);
    let mut members = Vec::new();
    for (scheme, target) in &targets {
        let name =
            if is_own(target) { name.to_owned() } else { numbers.next().unwrap_or_default() };
        let member = format!("{name}={scheme}://{}:{}", target.host, target.port);
        tracing::info!(node = member, "got bootstrap from DNS for etcd-server");
        members.push(member);
    }
    Ok(members.join(","))
}

fn record(service: &str, name: &str, domain: &str) -> String {
    let name = if name.is_empty() { String::new() } else { format!("-{name}") };
    format!("_{service}{name}._tcp.{domain}")
}

/// Resolves a host as Go does, preferring the first IPv4 address.
fn address(host: &str, port: u16) -> Option<SocketAddr> {
    let addresses: Vec<SocketAddr> = (host, port).to_socket_addrs().ok()?.collect();
    addresses.iter().find(|address| address.is_ipv4()).or(addresses.first()).copied()
}
