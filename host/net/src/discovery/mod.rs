//! How a new member finds the others where no flag names them.
//!
//! `records` asks DNS; `registry` is etcd's v3 discovery: a cluster that runs elsewhere, in whose
//! keys the members enter themselves. Nothing of this member is written meanwhile. Whatever way is taken, each member has
//! to come to the same cluster, because the cluster's id is made of all of them.
//!
//! `instarctl` finds servers in DNS, too, and secures its connections as this server does (`tls`).

mod records;
mod registry;
#[cfg(test)]
mod tests;
mod tls;

use std::io;
use std::time::{Duration, Instant};

use thiserror::Error;

pub use self::records::client_endpoints;
pub use self::tls::{Tls, TlsError};
use instar_config::{ClusterError, ClusterState, Config, Discovery, DnsDiscovery, InitialCluster};

use crate::dns::Resolver;

/// How long a new member asks for records that are not there: where machines start together, the resolver may be the last.
const RECORDS_WITHIN: Duration = Duration::from_secs(10);
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Why a new member has not found the others. The sentences begin as etcd's, and say what to do.
#[derive(Debug, Error)]
pub enum DiscoveryError {
    #[error(
        "error setting up initial cluster: error querying DNS SRV records for _etcd-server {0}; --discovery-srv has to be \
         a domain that has them"
    )]
    Records(String),
    #[error(
        "error setting up initial cluster: cannot find local etcd member {name:?} in SRV records ({found}); one of them \
         has to lead to --initial-advertise-peer-urls"
    )]
    NotInRecords { name: String, found: String },
    #[error(
        "failed to join discovery cluster (discovery: size key not found): put the number of members at {key} first"
    )]
    NoSize { key: String },
    #[error(
        "failed to join discovery cluster (discovery: size key is bad): {key} has to be the number of members"
    )]
    BadSize { key: String },
    #[error(
        "failed to join discovery cluster (discovery: cluster is full): {token:?} has all {size} members that it is for; \
         use a new --discovery-token for a new cluster"
    )]
    Full { token: String, size: usize },
    #[error(
        "failed to join discovery cluster: the discovery service refuses ({0}); check --discovery-user and \
         --discovery-password"
    )]
    Refused(String),
    #[error("--discovery-endpoints has {endpoint:?}, which cannot be used: {reason}")]
    Endpoint { endpoint: String, reason: String },
    #[error(
        "the discovery service cannot be reached as --discovery-cert, -key and -cacert say: {0}"
    )]
    Tls(#[from] TlsError),
    #[error("the members that discovery has found ({found}) make no cluster: {error}")]
    Cluster { found: String, error: ClusterError },
    #[error(
        "two members of the new cluster are called {0:?}; give each a --name of its own, and use a new --discovery-token"
    )]
    SameName(String),
    #[error(
        "discovery URL should not be set when joining existing initial cluster: name its members with --initial-cluster"
    )]
    Existing,
    #[error("cannot ask the discovery service: {0}")]
    System(#[from] io::Error),
}

/// The members of the new cluster, this one among them under its name. With a registry that takes until all of them have
/// been started.
///
/// # Errors
/// What the operator has to change; what may pass, is waited for.
pub async fn find(
    discovery: &Discovery,
    config: &Config,
) -> Result<InitialCluster, DiscoveryError> {
    let found = match discovery {
        Discovery::Dns(domain) => ask_dns(domain, config).await?,
        Discovery::Registry(_) if config.initial_cluster_state == ClusterState::Existing => {
            return Err(DiscoveryError::Existing);
        }
        Discovery::Registry(registry) => registry::join(registry, config).await?,
    };
    cluster(discovery, config, found)
}

async fn ask_dns(domain: &DnsDiscovery, config: &Config) -> Result<String, DiscoveryError> {
    let patient_until = Instant::now() + RECORDS_WITHIN;
    loop {
        let (domain, name) = (domain.clone(), config.name.clone());
        let advertised = config.advertise_peer_urls.clone();
        // The system's resolver blocks its thread.
        let members = tokio::task::spawn_blocking(move || {
            records::members(&Resolver::of_system(), &domain, &name, &advertised)
        });
        match members.await.map_err(io::Error::from)? {
            Err(DiscoveryError::Records(reason)) if Instant::now() < patient_until => {
                tracing::warn!(reason, "retry querying DNS SRV records");
                tokio::time::sleep(ASK_AGAIN_AFTER).await;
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
