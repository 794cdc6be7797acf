//! Derives the members and the cluster's version at the database's position, as etcd does when it
//! starts.
//!
//! etcd 3.7 takes both from the database. Earlier versions rebuild Raft's configuration from the newest
//! `.snap` file and the entries after it, so they run correctly even if the membership in their database is
//! wrong:
//! - 3.5.1 to 3.5.19 never rewrite a member's row, which therefore misses its promotion, its later
//!   peer URLs, its name and its client URLs. An upgrade does not repair all of that.
//! - Rows of removed members can survive a restore or `--force-new-cluster`.
//!
//! Invariant: before 3.7, Raft's configuration alone decides who is a member and who votes. The v2
//! store can be wrong about that too: 3.6 writes it from the database, and many releases record a
//! learner as a voter when its peer URLs are updated.

use std::collections::BTreeSet;
use std::path::Path;

use proto::instar::log as pb;

use super::database::{Database, minor_version};
use super::error::MemberError;
use super::log::{CONF_CHANGE, Log};
use super::members::{ADD_LEARNER, ADD_VOTER, ConfChange, Members};
use super::request::{self, Effect};
use super::snap::Snap;

/// The first minor version that starts from the database alone.
const STARTS_FROM_DATABASE: u32 = 7;

pub struct Recovered {
    pub members: Members,
    /// The minor version that all members had. `None` before the cluster's first election.
    pub minor_version: Option<u32>,
    pub has_v2_keys: bool,
}

/// `directory` holds the `.snap` files.
pub fn recover(
    directory: &Path,
    database: &Database,
    log: &Log,
    max_learners: u32,
) -> Result<Recovered, MemberError> {
    let stored = database.version.as_deref().map(minor_version);
    match stored {
        Some(Ok(minor @ STARTS_FROM_DATABASE..)) => {
            let members = database.members.clone();
            return Ok(Recovered { members, minor_version: Some(minor), has_v2_keys: false });
        }
        // The WAL may correct an old version, but the database of a newer one has unknown contents.
        Some(Err(error @ MemberError::Version(_))) => return Err(error),
        _ => {}
    }
    let applied = database.applied.index;
    let mut snap = Snap::first(directory, &log.snapshots_until(applied))?.unwrap_or_default();
    let logged = log.after(snap.index);
    if logged.first().is_some_and(|first| first.index - 1 != snap.index) {
        let reason = "no intact .snap file has the members from before the WAL's first entry";
        return Err(MemberError::damaged(directory, reason));
    }
    let mut stale = align(&mut snap, &database.members);
    for entry in logged.iter().take_while(|entry| entry.index <= applied) {
        if entry.kind == CONF_CHANGE {
            let change = ConfChange::of(entry)?;
            // The v2 store of 3.6 may be ahead of its index.
            if [ADD_VOTER, ADD_LEARNER].contains(&change.kind) && stale.remove(&change.member_id) {
                snap.members.present.remove(&change.member_id);
            }
            let changed = snap.members.change(&change, max_learners);
            changed.map_err(|reason| MemberError::entry(entry.index, reason))?;
        } else {
            match request::effect(&entry.data) {
                Ok(Effect::Publish { member_id, name, client_urls }) => {
                    snap.members.publish(member_id, name, client_urls);
                }
                Ok(Effect::SetVersion(version)) => snap.version = Some(version),
                Ok(Effect::WriteV2Key) => snap.has_v2_keys = true,
                // The database has the results of all other entries.
                Ok(Effect::None | Effect::Write(_)) | Err(_) => {}
            }
        }
        snap.index = entry.index;
    }
    let Snap { index, mut members, version, has_v2_keys, .. } = snap;
    members.present.retain(|id, _| !stale.contains(id));
    // After a crash the WAL may lack entries that the database has, and any of them may be a change.
    if index < applied && database.configuration.as_ref().is_some_and(|it| !members.are(it)) {
        return Err(MemberError::entry(
            index + 1,
            "the WAL lacks it, and the members have changed",
        ));
    }
    if let Some(unknown) = members.present.values().find(|member| member.peer_urls.is_empty()) {
        return Err(MemberError::UnknownMember(unknown.id));
    }
    let minor_version = version.as_deref().map(minor_version).or(stored).transpose()?;
    Ok(Recovered { members, minor_version, has_v2_keys })
}

/// Gives the snapshot's members their roles in Raft's configuration, and adds those that it lacks.
/// Returns the ones that Raft does not have. They must stay during the replay, because etcd rejects
/// a change that reuses their peer URLs.
fn align(snap: &mut Snap, rows: &Members) -> BTreeSet<u64> {
    let mut stale: BTreeSet<u64> = snap.members.present.keys().copied().collect();
    for (id, is_learner) in snap.configuration.roles() {
        let row =
            || rows.present.get(&id).cloned().unwrap_or(pb::Member { id, ..Default::default() });
        snap.members.present.entry(id).or_insert_with(row).is_learner = is_learner;
        snap.members.removed.remove(&id);
        stale.remove(&id);
    }
    stale
}
