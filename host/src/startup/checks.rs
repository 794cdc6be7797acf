//! Checks the flags against DNS, and against the identity and the members in an existing data directory.

use std::time::{Duration, Instant};

use instar_config::{ClusterState, Config, ConfigError};
use instar_env::thread;
use instar_storage::{DataDirError, Identity};

use super::error::StartupError;
use crate::limits;

const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// A new host's name may reach DNS only after its member has started.
pub fn await_own_names(config: &Config) -> Result<(), StartupError> {
    let began = Instant::now();
    loop {
        match config.check_peer_urls() {
            Err(ConfigError::Unresolved(error)) if began.elapsed() < limits::LATE_NAME_WAIT => {
                tracing::warn!(%error, "cannot check this member's peer URLs yet; retrying");
                thread::sleep(LOOKUP_INTERVAL);
            }
            checked => return Ok(checked?),
        }
    }
}

/// Checks the cluster flags against the data directory. As in etcd, the data wins, because the
/// flags may describe an earlier or later membership. The exception is a member that has never seen
/// a leader: its flags may have been corrected after a failed first start.
pub fn check_cluster(
    config: &Config,
    own: &Identity,
    has_seen_leader: bool,
) -> Result<(), StartupError> {
    let joins = config.initial_cluster_state == ClusterState::Existing;
    // With --auto-join a member's ID need not be the one in its flags.
    if joins || config.auto_join.is_some() || !config.initial_cluster_is_given {
        return Ok(());
    }
    let described = Identity {
        cluster_id: config.initial_cluster.cluster_id,
        member_id: config.member_id,
        ..*own
    };
    match own.compare(&described, &config.data_dir) {
        Err(DataDirError::OtherCluster { found, expected, .. }) if has_seen_leader => {
            tracing::warn!(
                cluster = format!("{found:x}"),
                described = format!("{expected:x}"),
                "ignoring --initial-cluster and --initial-cluster-token, because this member \
                 already has cluster data"
            );
            Ok(())
        }
        // kubeadm and RKE2 list only the member itself. If it founded the cluster and was later
        // added again, that gives the cluster's ID and its former member ID.
        Err(DataDirError::OtherMember { .. }) if config.initial_cluster.members.len() == 1 => {
            Ok(())
        }
        // Flags that describe another member of this cluster mean that the directory is the wrong
        // one.
        compared => Ok(compared?),
    }
}

/// As in etcd, a member may be renamed, and its former name is then returned. Taking the name of
/// another member is an error, because it suggests the wrong data directory.
pub fn check_name_among<'a>(
    config: &Config,
    own_id: u64,
    names: &[(u64, &'a str)],
) -> Result<Option<&'a str>, StartupError> {
    let own = names.iter().find(|(id, _)| *id == own_id).map(|(_, name)| *name);
    let Some(found) = own.filter(|own| !own.is_empty() && *own != config.name) else {
        return Ok(None);
    };
    // Several members may share the default name.
    if !config.has_default_name() && names.iter().any(|(_, name)| *name == config.name) {
        let directory = config.data_dir.display().to_string();
        let name = config.name.clone();
        return Err(StartupError::OtherName { directory, found: found.to_owned(), name });
    }
    Ok(Some(found))
}
