//! Makes the data directories of a new cluster's members, with a state that comes from elsewhere.
//!
//! The rows are read once, and the others copy what the first one has. Who makes its members one by one must give each the
//! same rows: their digests are equal then, and the members find out when they are not.

pub(crate) mod builder;
pub(crate) mod file;
pub(crate) mod initial_log;

use std::path::Path;

use instar_config::InitialCluster;

use crate::{AppliedState, DataDir, DataDirError, Identity, RestoreBuilder, TableSpec};

/// Whose data directory is to be made.
#[derive(Debug, Clone, Copy)]
pub struct NewMember<'a> {
    pub data_dir: &'a Path,
    pub member_id: u64,
}

/// Where the rows come from. It hands them over, and says which revision the machine will have with them.
pub type Source<'a> =
    &'a mut dyn FnMut(&mut RestoreBuilder) -> Result<u64, Box<dyn std::error::Error + Send + Sync>>;

/// Makes the data directories of members of one cluster, each as a whole or not at all. The rows that come are of `tables`,
/// and ascend with them. The log and replicated time continue from `index` and `time_ms`.
///
/// # Errors
/// Says why.
pub fn restore(
    cluster: &InitialCluster,
    members: &[NewMember<'_>],
    tables: Vec<TableSpec>,
    (index, time_ms): (u64, u64),
    source: Source<'_>,
) -> Result<(), DataDirError> {
    let Some((first, others)) = members.split_first() else { return Ok(()) };
    let begun = initial_log::initial_log(cluster, index);
    let identity = |member: &NewMember<'_>| Identity {
        cluster_id: cluster.cluster_id,
        member_id: member.member_id,
        incarnation: rand::random(),
    };
    let (applied, membership) = (Some(begun.applied), begun.membership);
    let mark = AppliedState { applied, membership, time_ms, ..AppliedState::default() };
    DataDir::create(first.data_dir, &identity(first), (mark, tables), |mut restoration| {
        let revision = source(&mut restoration).map_err(DataDirError::Source)?;
        Ok(restoration.finish(revision, &begun.log)?)
    })?;
    for member in others {
        DataDir::copy(member.data_dir, &identity(member), first.data_dir, &begun.log)?;
    }
    Ok(())
}
