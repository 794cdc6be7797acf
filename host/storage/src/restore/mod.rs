//! Restore: creates the data directories of a new cluster's members from a backup.
//!
//! The rows are read once, and the other members copy the first member's file. Members that are
//! restored separately must get the same rows; otherwise their digests differ, which the members
//! detect.

pub(crate) mod builder;
pub(crate) mod converted;
mod file;
pub(crate) mod initial_log;

use std::path::Path;

use instar_config::InitialCluster;
use proto::instar::log::History;

use self::builder::create_data_dir;
use crate::{
    AppliedState, DataDir, DataDirError, Identity, RestoreBuilder, StateFormat, TableSpec,
};

/// A member whose data directory is to be created.
#[derive(Debug, Clone, Copy)]
pub struct NewMember<'a> {
    pub data_dir: &'a Path,
    pub member_id: u64,
}

/// Where a restored cluster continues from.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestorePoint {
    /// The log index and the replicated time.
    pub index: u64,
    pub time_ms: u64,
    /// The new history, whose ID the first leader chooses.
    pub history: Option<History>,
    /// That of the execution environment in the rows.
    pub format: StateFormat,
}

/// The source of the rows. It writes them to the builder, and returns the resulting revision.
pub type Source<'a> =
    &'a mut dyn FnMut(&mut RestoreBuilder) -> Result<u64, Box<dyn std::error::Error + Send + Sync>>;

/// Creates the data directories of members of one cluster, each atomically. The rows must belong to
/// `tables`, and ascend by table and key.
///
/// # Errors
/// The source fails, a directory already has a member, or a write fails.
pub fn restore(
    cluster: &InitialCluster,
    members: &[NewMember<'_>],
    tables: Vec<TableSpec>,
    point: RestorePoint,
    source: Source<'_>,
) -> Result<(), DataDirError> {
    let Some((first, others)) = members.split_first() else { return Ok(()) };
    let initial = initial_log::initial_log(cluster, point);
    let identity = |member: &NewMember<'_>| Identity {
        cluster_id: cluster.cluster_id,
        member_id: member.member_id,
        incarnation: rand::random(),
    };
    let (applied, membership) = (Some(initial.applied), initial.membership);
    let RestorePoint { time_ms, format, .. } = point;
    let applied_state =
        AppliedState { applied, membership, time_ms, format, ..AppliedState::default() };
    create_data_dir(first.data_dir, &identity(first), (applied_state, tables), |mut builder| {
        let revision = source(&mut builder).map_err(DataDirError::Source)?;
        Ok(builder.finish(revision, &initial.log)?)
    })?;
    for member in others {
        DataDir::copy(member.data_dir, &identity(member), first.data_dir, &initial.log)?;
    }
    Ok(())
}
