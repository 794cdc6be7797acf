//! What SRV records say: who the members of a new cluster are, and where clients find one that runs. Their names are
//! etcd's (client/pkg/srv).

use std::net::{SocketAddr, ToSocketAddrs};

use instar_config::{DnsDiscovery, Url};

use super::DiscoveryError;
use crate::dns::{Place, Resolver};

/// The servers at a domain, as clients ask for them; `name` tells several clusters there apart, and may be empty. Those
/// with TLS come first, and one of the two kinds is enough.
///
/// # Errors
/// Why there is no record of either kind.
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
        // Go's client leaves the last dot of a name, and so endpoints are printed with it.
        let endpoint = |place: &Place| format!("{scheme}://{}.:{}", place.host, place.port);
        Ok::<Vec<String>, String>(places.iter().map(endpoint).collect())
    };
    match (find("etcd-client-ssl", "https"), find("etcd-client", "http")) {
        (Err(secure), Err(open)) => Err(format!("dns lookup errors: {secure} and {open}")),
        (secure, open) => Ok([secure.unwrap_or_default(), open.unwrap_or_default()].concat()),
    }
}

/// The members of a new cluster, as `--initial-cluster` has them. This one is whose record leads to where its flags say
/// that it is; the others have numbers for names.
///
/// etcd leaves out who has no address yet, and begins a smaller cluster. Here a name is enough: all members have to come
/// to the same cluster, whoever is up first.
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
        (Err(secure), Err(open)) => {
            return Err(DiscoveryError::Records(format!("{secure}; {open}")));
        }
        (secure, open) => [secure.unwrap_or_default(), open.unwrap_or_default()].concat(),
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

/// The one that Go takes of several: the first of IPv4, if there is one.
fn address(host: &str, port: u16) -> Option<SocketAddr> {
    let addresses: Vec<SocketAddr> = (host, port).to_socket_addrs().ok()?.collect();
    addresses.iter().find(|address| address.is_ipv4()).or(addresses.first()).copied()
}
