//! Makes a follower reject entries that would use up the reserve of its disk (`instar_storage::budget`).
//!
//! The follower then falls behind, while a quorum of members with more room continues. It still votes and
//! responds to heartbeats, and it has enough space left to restart, or to install a snapshot that is small
//! enough.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{Stream, TryStreamExt};
use instar_env::RarePath;
use instar_storage::NoSpace;
use instar_storage::budget::Work;
use prost::Message;
use proto::instar::peer as pb;
use proto::instar::v1::ServingState;
use tonic::Status;

use crate::limits;
use crate::log::sizes::LogSizes;
use crate::log::store::LogStore;
use crate::status::MemberStatus;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A message that is not admitted yet.
struct Arrival {
    message: pb::AppendRequest,
    /// The size of the earlier messages that the log does not have yet.
    queued_bytes: u64,
    /// Whether the message is on a stream that the leader opened after this member had rejected entries for
    /// lack of space, with nothing applied since.
    is_resent: bool,
}

impl Arrival {
    fn is_committed(&self) -> bool {
        let previous = previous_index(&self.message);
        self.message.leader_commit.as_ref().is_some_and(|it| it.index > previous)
    }

    /// Whether these are entries of a backlog, and the log needs a purge to hold them within its room. A backlog
    /// can arrive much faster than it is applied. Its large frames can leave half of each segment empty.
    fn would_grow_log(&self, log: &LogStore, status: &MemberStatus) -> bool {
        let budget = &status.budget;
        budget.is_low()
            && self.is_committed()
            && !self.message.entries.is_empty()
            && 2 * self.pending_bytes(log, status)
                > budget.log_room_bytes() + budget.log_spare_bytes()
    }

    /// The size of the message, and of the earlier entries that are not applied yet.
    fn pending_bytes(&self, log: &LogStore, status: &MemberStatus) -> u64 {
        let previous = previous_index(&self.message);
        let unapplied =
            log.bytes_after(status.indices.applied()).saturating_sub(log.bytes_after(previous));
        let is_queued = log.last_log_id().is_none_or(|last| last.index < previous);
        self.message.encoded_len() as u64
            + unapplied
            + if is_queued { self.queued_bytes } else { 0 }
    }
}

/// The room that this member reports to the leader. It is 0 while the member rejects entries, whatever space
/// is free, so that the leader does not count on this member for new writes. Entries that are in the log but
/// not applied will still take space in the state.
pub(super) fn room_bytes(log: &LogStore, status: &MemberStatus) -> u64 {
    let unapplied = log.bytes_after(status.indices.applied());
    if has_stopped(status) { 0 } else { status.budget.room_bytes().saturating_sub(unapplied) }
}

fn has_stopped(status: &MemberStatus) -> bool {
    status.service.state() == ServingState::DiskFull
}

/// Passes each message on once its entries fit.
pub(super) fn admitted(
    messages: impl Stream<Item = Result<pb::AppendRequest, Status>>,
    log: LogStore,
    status: Arc<MemberStatus>,
) -> impl Stream<Item = Result<pb::AppendRequest, Status>> {
    // Track the messages that were passed on, because Raft queues many of them before they reach the log.
    let mut passed = LogSizes::default();
    // A rejection ends the stream. Only the messages of a later stream show what the other members have
    // committed without this one.
    let refused_at = has_stopped(&status).then(|| status.indices.applied());
    messages.and_then(move |message| {
        let previous = previous_index(&message);
        passed.truncate_after(previous);
        passed.purge(log.last_log_id().map_or(0, |it| it.index));
        let queued_bytes = passed.bytes_after(0);
        passed.append(last_index(&message), message.encoded_len() as u64);
        let is_resent = refused_at == Some(status.indices.applied());
        admit(Arrival { message, queued_bytes, is_resent }, log.clone(), status.clone())
    })
}

fn previous_index(message: &pb::AppendRequest) -> u64 {
    message.previous.as_ref().map_or(0, |it| it.index)
}

fn last_index(message: &pb::AppendRequest) -> u64 {
    previous_index(message).saturating_add(message.entries.len() as u64)
}

/// Waits for the message to fit in the log, and then on the disk, because applying and purging earlier entries
/// may free space. Each wait takes up to `limits::DISK_ROOM_WAIT`, and only the second can fail.
async fn admit(
    arrival: Arrival,
    log: LogStore,
    status: Arc<MemberStatus>,
) -> Result<pb::AppendRequest, Status> {
    let purged_by = Instant::now() + limits::DISK_ROOM_WAIT;
    while arrival.would_grow_log(&log, &status) && Instant::now() < purged_by {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut deadline = None;
    while let Err(error) = check(&arrival, &log, &status) {
        RarePath::EntriesWaitedForSpace.reached();
        let now = Instant::now();
        if now >= *deadline.get_or_insert(now + limits::DISK_ROOM_WAIT) {
            let reason = format!("this member has stopped following its leader: {error}");
            status.set_lack_of_space(&reason);
            return Err(Status::resource_exhausted(reason));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(arrival.message)
}

fn check(arrival: &Arrival, log: &LogStore, status: &MemberStatus) -> Result<(), NoSpace> {
    let message = &arrival.message;
    // Accept entries that an installed snapshot already covers. Otherwise, in an idle cluster, no later entry
    // would arrive and the follower would stay stopped.
    if message.entries.is_empty() || last_index(message) <= status.indices.applied() {
        return Ok(());
    }
    let bytes = message.encoded_len() as u64;
    let budget = &status.budget;
    if budget.is_tight() {
        // Measure again, because the estimate between two measurements counts only entries that put data.
        budget.measure();
    }
    // Entries usually arrive before they commit. The quorum needs this member only if they are still
    // uncommitted when the leader sends them again after a refusal.
    let is_awaited = !arrival.is_committed() && arrival.is_resent;
    let state_bytes = arrival.pending_bytes(log, status);
    let log_bytes = state_bytes.saturating_sub(budget.log_spare_bytes());
    let (work, needed_bytes) = match status.room.bytes() {
        // A cluster without room accepts only writes that add no data, and may need this member to commit
        // them.
        0 if bytes <= limits::DISK_SMALL_WRITE_BYTES => (Work::Recover, bytes),
        // No later delete can commit before these entries. The log does not count, because it is purged as the
        // state grows.
        0 if is_awaited => (Work::Recover, state_bytes),
        _ => (Work::Append, state_bytes + log_bytes),
    };
    // On failure, report how much space the operator must free to restore the whole reserve as well.
    budget
        .check(work, needed_bytes)
        .or_else(|_| budget.check(Work::AddData, needed_bytes + budget.margin_bytes()))
}
