//! Cluster discovery: how a new member finds the others without `--initial-cluster`.
//!
//! `records` uses DNS SRV records. `registry` is etcd's v3 discovery, in which the members register
//! in another, running cluster. Nothing is written to the data directory meanwhile. All members
//! must discover the same membership, because the cluster ID is derived from it.
//!
//! `instarctl` also uses the SRV lookup, and the client TLS setup in `tls`.

mod records;
mod registry;
#[cfg(test)]
mod tests;
mod tls;

use std::io;
use std::time::{Duration, Instant};

use instar_config::{ClusterError, ClusterState, Config, Discovery, DnsDiscovery, InitialCluster};
use thiserror::Error;

pub use self::records::{EndpointsError, client_endpoints};
pub use self::tls::{Tls, TlsError};
use crate::dns::Resolver;

/// How long to retry a failed SRV lookup. When hosts start together, the DNS server may come up
/// last.
const DNS_RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const DNS_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why discovery failed. The messages start like etcd's, and add what to do.
#[derive(Debug, Error)]
pub enum DiscoveryError {
    #[error(
        "error setting up initial cluster: error querying DNS SRV records for _etcd-server {0}; \
         --discovery-srv must be a domain with these records"
    )]
    Records(String),
    #[error(
        "error setting up initial cluster: cannot find local etcd member {name:?} in SRV records \
         ({found}); one of them must match --initial-advertise-peer-urls"
    )]
    NotInRecords { name: String, found: String },
    #[error(
        "failed to join discovery cluster (discovery: size key not found): put the number of members at {key} first"
    )]
    NoSize { key: String },
    #[error(
        "failed to join discovery cluster (discovery: size key is bad): {key} must be the number \
         of members"
    )]
    BadSize { key: String },
    #[error(
        "failed to join discovery cluster (discovery: cluster is full): {token:?} already has \
         {size} members; use a new --discovery-token for a new cluster"
    )]
    Full { token: String, size: usize },
    #[error(
        "failed to join discovery cluster: the discovery service rejected the request ({0}); \
         check --discovery-user and --discovery-password"
    )]
    Rejected(String),
    #[error("--discovery-endpoints has {endpoint:?}, which cannot be used: {reason}")]
    Endpoint { endpoint: String, reason: String },
    #[error(
        "invalid TLS settings for the discovery service (--discovery-cert, --discovery-key, \
         --discovery-cacert): {0}"
    )]
    Tls(#[from] TlsError),
    #[error("the discovered members ({found}) are not a valid cluster: {error}")]
    Cluster { found: String, error: ClusterError },
    #[error(
        "two members of the new cluster are called {0:?}; give each a unique --name, and use a \
         new --discovery-token"
    )]
    SameName(String),
    #[error(
        "discovery URL should not be set when joining existing initial cluster: name its members with --initial-cluster"
    )]
    Existing,
    #[error("cannot query the discovery service: {0}")]
    System(#[from] io::Error),
}

/// Discovers the members of the new cluster, including this one. With a registry, this waits until
/// all members have registered.
///
/// # Errors
/// A problem that the operator must fix. Transient errors are retried.
pub async fn find(
    discovery: &Discovery,
    config: &Config,
) -> Result<InitialCluster, DiscoveryError> {
    let found = match discovery {
        Discovery::Dns(domain) => query_dns(domain, config).await?,
        Discovery::Registry(_) if config.initial_cluster_state == ClusterState::Existing => {
            return Err(DiscoveryError::Existing);
        }
        Discovery::Registry(registry) => registry::join(registry, config).await?,
    };
    cluster(discovery, config, found)
}

async fn query_dns(domain: &DnsDiscovery, config: &Config) -> Result<String, DiscoveryError> {
    let deadline = Instant::now() + DNS_RETRY_TIMEOUT;
    loop {
        let (domain, name) = (domain.clone(), config.name.clone());
        let advertised = config.advertise_peer_urls.clone();
        // The lookup blocks.
        let members = tokio::task::spawn_blocking(move || {
            records::members(&Resolver::from_system(), &domain, &name, &advertised)
        });
        match members.await.map_err(io::Error::from)? {
            Err(DiscoveryError::Records(reason)) if Instant::now() < deadline => {
                tracing::warn!(reason, "retry querying DNS SRV records");
                tokio::time::sleep(DNS_RETRY_INTERVAL).await;
            }
            found => return found,
        }
    }
}

fn cluster(
    discovery: &Discovery,
    config: &Config,
    found: String,
) -> Result<InitialCluster, DiscoveryError> {
    let cluster = match InitialCluster::parse(&found, discovery.cluster_token()) {
        Ok(cluster) => cluster,
        Err(error) => return Err(DiscoveryError::Cluster { found, error }),
    };
    match cluster.member(&config.name) {
        Some(_) => Ok(cluster),
        None => Err(DiscoveryError::NotInRecords { name: config.name.clone(), found }),
    }
}
