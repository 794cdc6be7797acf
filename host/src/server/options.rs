//! Maps the configuration to the options of the API, the node and the lessor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use instar_config::{ClusterState, Config, Discovery, ListenerKind, Url};
use instar_net::tls::CertificateFile;
use instar_node::NodeOptions;
use instar_node::backup::LastBackup;
use instar_node::lease::Lessor;
use instar_node::live_limits::LiveLimits;
use instar_node::start_flags::StartFlags;
use instar_node::upgrade;
use instar_raft::{ChangePolicy, PeerConnector, RaftOptions};
use instar_runtime::Machine;
use instar_storage::{DataDir, Identity};
use proto::instar::v1::{Safeguards, Uploads};

use crate::startup::settings::{local_identity, minimum_lease_ttl_s, urls};
use crate::startup::threads::client_threads;

pub(super) fn api_settings(
    config: &Config,
    identity: &Identity,
    build: instar_api::Build,
) -> instar_api::Settings {
    let sides = [&config.security.clients, &config.security.peers];
    instar_api::Settings {
        certificate_files: sides.into_iter().flat_map(CertificateFile::all_of).collect(),
        cluster_id: identity.cluster_id,
        member_id: identity.member_id,
        max_request_bytes: config.max_request_bytes,
        large_messages_bytes: config.caches.message_bytes(),
        election_timeout: config.election_timeout(),
        http: config.http.clone(),
        grpc: config.grpc.clone(),
        auth: config.auth.clone(),
        minimum_lease_ttl_s: minimum_lease_ttl_s(config),
        machine_upgrades: config.accepts_uploads(),
        build,
    }
}

/// This member's upload policy, as reported to peers.
fn uploads(config: &Config) -> Uploads {
    match (config.machine_upgrades, config.is_loopback_only()) {
        (true, _) => Uploads::Allowed,
        (false, true) => Uploads::Loopback,
        (false, false) => Uploads::Denied,
    }
}

pub(super) fn node_options(
    config: &Config,
    data: &DataDir,
    is_forced: bool,
    connector: Arc<PeerConnector>,
    commit: &'static str,
) -> NodeOptions {
    let identity = data.identity();
    let members = if bootstraps_cluster(config, identity) {
        &config.initial_cluster.members[..]
    } else {
        &[]
    };
    // With DNS discovery a member knows only its own name, but all members must write an identical
    // first entry. That entry therefore has no names, and each member publishes its own later.
    let has_names = !matches!(config.discovery, Some(Discovery::Dns(_)));
    let initial_members: BTreeMap<u64, (String, Vec<String>)> = members
        .iter()
        .map(|member| {
            let name = if has_names { member.name.clone() } else { String::new() };
            (member.id, (name, urls(&member.peer_urls)))
        })
        .collect();
    let election_timeout_ms = u64::from(config.election_timeout_ms);
    let raft = RaftOptions {
        advertised_peer_urls: urls(&config.advertise_peer_urls),
        own: local_identity(data),
        name: config.name.clone(),
        client_urls: urls(&config.advertise_client_urls),
        placement: config.placement.clone(),
        initial_members,
        heartbeat_interval_ms: u64::from(config.heartbeat_interval_ms),
        election_timeout_ms,
        snapshot_entries: config.snapshot_count,
        kept_entries: config.maintenance.kept_entries,
        kept_bytes: config.maintenance.kept_bytes,
        log_cache_bytes: config.caches.log_bytes(),
        memory_bytes: config.caches.memory_bytes(),
        directory: data.files().to_owned(),
        snapshot_directory: data.snapshots(),
        client_runtimes: client_threads(config),
        // As in etcd: 5 s for a slow disk, plus time for an election.
        request_timeout: Duration::from_millis(5_000 + 2 * election_timeout_ms),
        process_incarnation: rand::random(),
        change_policy: ChangePolicy {
            strict: config.strict_reconfig_check,
            max_learners: config.max_learners,
        },
        force_new_cluster: is_forced,
        auto_join: config.auto_join.clone(),
        connector,
    };
    let upgrade = upgrade::Settings {
        commit,
        start_flags: start_flags(config, data),
        uploads: uploads(config),
        auto_finalise_delay: config.auto_finalise_delay,
    };
    let memory_bytes = config.caches.memory_bytes();
    NodeOptions { raft, slow_apply: config.maintenance.slow_apply, upgrade, memory_bytes }
}

fn start_flags(config: &Config, data: &DataDir) -> StartFlags {
    StartFlags {
        forces_new_cluster: config.force_new_cluster,
        limits: Arc::new(LiveLimits::new(config.quota_bytes(), config.auto_compaction)),
        safeguards: safeguards(config),
        last_backup: Some(Arc::new(LastBackup::open(data.files()))),
        unsafe_settings: config.unsafe_settings().map(str::to_owned).collect(),
        listed_members: config.auto_join.as_ref().map(|_| config.initial_cluster.members.clone()),
    }
}

fn safeguards(config: &Config) -> Safeguards {
    let clients = [ListenerKind::Client, ListenerKind::ClientHttp].map(|it| config.listen_urls(it));
    let is_safe = |url: &Url| url.is_secure() || url.is_loopback();
    let peers = &config.listen_peer_urls;
    let has_peer_certificates =
        config.security.peers.trusted_ca_file.is_some() && peers.iter().all(Url::is_secure);
    Safeguards {
        is_public: !config.is_loopback_only() || !peers.iter().all(Url::is_loopback),
        has_client_tls: clients.iter().any(|urls| urls.iter().any(Url::is_secure))
            && clients.iter().all(|urls| urls.iter().all(is_safe)),
        verifies_peers: has_peer_certificates,
        has_auto_join: config.auto_join.is_some(),
        has_archive: config.archive.is_some(),
        syncs_its_log: !config.unsafe_no_fsync,
        has_sent_backup: false,
    }
}

/// Whether this member bootstraps the cluster with the other members named in its flags.
pub(super) fn bootstraps_cluster(config: &Config, identity: &Identity) -> bool {
    config.initial_cluster_state == ClusterState::New
        && config.initial_cluster.cluster_id == identity.cluster_id
        && config.member_id == identity.member_id
}

pub(super) fn new_lessor(config: &Config, machine: &Machine) -> Lessor {
    let extension = config.election_timeout();
    Lessor::new(&machine.description().tables, minimum_lease_ttl_s(config), extension)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use instar_config::Invocation;

    use super::*;

    #[test]
    fn uploads_on_public_addresses_need_the_flag() {
        let is_allowed = |arguments: &[&str]| {
            let arguments = arguments.iter().map(OsString::from);
            let identity = Identity { cluster_id: 1, member_id: 2, incarnation: [3; 16] };
            match Config::from_args_and_environment(arguments, []) {
                Ok(Invocation::Serve(config)) => {
                    api_settings(&config, &identity, instar_api::Build::default()).machine_upgrades
                }
                other => panic!("{other:?}"),
            }
        };
        let public = "--listen-client-urls=http://127.0.0.1:2379,http://10.0.0.1:2379";
        let advertised = "--advertise-client-urls=http://10.0.0.1:2379";
        assert!(is_allowed(&[]));
        assert!(!is_allowed(&[public, advertised]));
        assert!(is_allowed(&[public, advertised, "--machine-upgrades"]));
        assert!(!is_allowed(&["--listen-client-http-urls=http://10.0.0.1:2381"]));
    }
}
