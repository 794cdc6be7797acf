//! Automatic compaction on etcd's schedule (server/etcdserver/api/v3compactor).
//!
//! Every member tracks the schedule, so that a new leader knows the earlier revisions. Only the
//! leader compacts, and not while a compaction is in progress: a state machine before 1.0.4 would
//! restart its scan, so with a short period none would ever reach the last keys.

pub mod early;
mod periodic;
mod samples_file;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use instar_storage::Views;
use tokio::time::Instant;

use self::periodic::Schedule;
use self::samples_file::SamplesFile;
use super::{Node, kv_requests};

/// The check interval in revision mode.
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// OutOfRange, which the machine returns for a revision that is already compacted.
const COMPACTED_CODE: u32 = 11;

/// Runs on the Raft runtime until it shuts down. `directory` holds the member's files.
pub async fn run(directory: PathBuf, node: Arc<Node>, views: Views) {
    // The log may hold a longer retention than the state that this member has started with.
    node.own_handle().retry_read_index().await;
    node.reload_limits();
    loop {
        let retention = node.limits.retention();
        let period = Duration::from_nanos(retention.period_ns);
        tokio::select! {
            biased;
            () = node.limits.retention_changed(retention) => {}
            () = keep_period(period, directory.clone(), &node, &views), if !period.is_zero() => {}
            () = keep_revisions(retention.revisions, &node, &views), if retention.revisions > 0 => {}
        }
    }
}

async fn keep_period(period: Duration, directory: PathBuf, node: &Node, views: &Views) {
    let started = Instant::now();
    let (mut file, saved) = SamplesFile::open(directory).await;
    // The log is replayed, so a saved revision that is missing has been lost.
    let mut schedule = Schedule::new(period, saved, revision(views));
    loop {
        // The revision is read before the time, so that its age is never too high.
        let current = revision(views);
        schedule.sample(started.elapsed(), current);
        file.save(schedule.samples()).await;
        if let Some(revision) = schedule.due()
            && try_compact(revision, node, views).await
        {
            schedule.done(revision);
        }
        tokio::time::sleep(schedule.wait()).await;
    }
}

async fn keep_revisions(retention: i64, node: &Node, views: &Views) {
    let mut compacted = 0;
    loop {
        tokio::time::sleep(REVISION_INTERVAL).await;
        if let Some(revision) = revision_due(revision(views), retention, compacted)
            && try_compact(revision, node, views).await
        {
            compacted = revision;
        }
    }
}

/// The revision to compact in revision mode, if a compaction is due.
fn revision_due(current: i64, retention: i64, compacted: i64) -> Option<i64> {
    let revision = current - retention;
    (revision > 0 && revision != compacted).then_some(revision)
}

/// Returns whether the revision is compacted now. Only the leader tries.
async fn try_compact(revision: i64, node: &Node, views: &Views) -> bool {
    node.status.leader.leads() && !is_compacting(node, views) && compact(revision, node).await
}

/// Returns whether the revision is compacted now.
async fn compact(revision: i64, node: &Node) -> bool {
    match node.own_handle().propose(kv_requests::compact(revision)).await {
        Ok(outcome) => match outcome.response {
            Err(refusal) if refusal.code != COMPACTED_CODE => {
                tracing::warn!(revision, error = refusal.message, "failed auto compaction");
                false
            }
            _ => {
                tracing::info!(revision, "completed auto compaction");
                true
            }
        },
        Err(error) => {
            tracing::warn!(revision, error = %error, "failed auto compaction");
            false
        }
    }
}

/// False if the machine cannot tell. A compaction then reports its own failure.
fn is_compacting(node: &Node, views: &Views) -> bool {
    let reply = node.machines.reader().query(&views.latest(), &kv_requests::compaction_progress());
    reply.is_ok_and(|reply| kv_requests::is_compacting(&reply.body))
}

/// The current revision. An empty store has revision 1.
fn revision(views: &Views) -> i64 {
    i64::try_from(views.latest().applied_state().revision).unwrap_or(i64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_mode_skips_unchanged_revisions() {
        assert_eq!(revision_due(100, 100, 0), None);
        assert_eq!(revision_due(130, 100, 0), Some(30));
        assert_eq!(revision_due(130, 100, 30), None);
        assert_eq!(revision_due(131, 100, 30), Some(31));
    }
}
