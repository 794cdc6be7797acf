//! DNS SRV discovery of a new cluster's members and of client endpoints. The record names match
//! etcd (client/pkg/srv).

use std::net::{SocketAddr, ToSocketAddrs};

use instar_config::{DnsDiscovery, Url};

use super::DiscoveryError;
use crate::dns::{Place, Resolver};

/// Looks up a domain's client endpoints, those with TLS first. `name` distinguishes several
/// clusters in the domain, and may be empty.
///
/// # Errors
/// Both the TLS and the plaintext lookup fail.
pub fn client_endpoints(domain: &str, name: &str) -> Result<Vec<String>, String> {
    endpoints(&Resolver::of_system(), domain, name)
}

pub(super) fn endpoints(
    resolver: &Resolver,
    domain: &str,
    name: &str,
) -> Result<Vec<String>, String> {
    let find = |service: &str, scheme: &str| {
        let places = resolver.places(&record(service, name, domain))?;
        // Go's client keeps the trailing dot, and prints endpoints with it.
        let endpoint = |place: &Place| format!("{scheme}://{}.:{}", place.host, place.port);
        Ok::<Vec<String>, String>(places.iter().map(endpoint).collect())
    };
    match (find("etcd-client-ssl", "https"), find("etcd-client", "http")) {
        (Err(secure), Err(plain)) => Err(format!("dns lookup errors: {secure} and {plain}")),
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
        let places =
            resolver.places(&record(service, &discovery.service_name, &discovery.domain))?;
        Ok::<Vec<_>, String>(places.into_iter().map(|place| (scheme, place)).collect())
    };
    let places = match (find("etcd-server-ssl", "https"), find("etcd-server", "http")) {
        (Err(secure), Err(plain)) => {
            return Err(DiscoveryError::Records(format!("{secure}; {plain}")));
        }
        (secure, plain) => [secure.unwrap_or_default(), plain.unwrap_or_default()].concat(),
    };
    let own: Vec<SocketAddr> =
        advertised.iter().filter_map(|url| address(url.host(), url.port())).collect();
    let is_own = |place: &Place| {
        let is_named =
            |url: &Url| url.port() == place.port && url.host().eq_ignore_ascii_case(&place.host);
        advertised.iter().any(is_named)
            || address(&place.host, place.port).is_some_and(|address| own.contains(&address))
    };
    let mut numbers = (0_usize..).map(|number| number.to_string()).filter(|number| number != name);
    let mut members = Vec::new();
    for (scheme, place) in &places {
        let name = match is_own(place) {
            true => name.to_owned(),
            false => numbers.next().unwrap_or_default(),
        };
        let member = format!("{name}={scheme}://{}:{}", place.host, place.port);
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
