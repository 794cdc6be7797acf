//! `--auto-disarm`: clears NOSPACE once deletes and compaction have made room.
//!
//! Each member compares the database with its own quota, defragments its own file, and clears its own alarm. The
//! leader also clears the alarm of a member that does not respond or no longer exists.
//!
//! Each member also defragments then, if its `dbSize` exceeds 90 % of the quota, or exceeds `dbSizeInUse` by 40 % of
//! the quota.

use std::sync::Arc;
use std::time::Duration;

use instar_env::tick;
use instar_storage::Views;
use proto::{Alarm, AlarmKind};

use super::{Node, kv_requests};

const INTERVAL: Duration = Duration::from_millis(500);
/// The share of the quota that may be in use. Nearer the quota, the alarm would return at once.
const IN_USE_PERCENT: u64 = 80;
/// A database that has reached this share of the quota is defragmented.
const FULL_PERCENT: u64 = 90;
/// So is one with this share unused. Rows that were deleted before a flush never reached the file.
const UNUSED_PERCENT: u64 = 40;

/// Runs on the Raft runtime until it shuts down.
pub async fn run(node: Arc<Node>, views: Views) {
    let mut reader = node.machines.reader();
    let mut failed_at_peak = None;
    loop {
        tick::sleep(INTERVAL).await;
        if node.status.service.out_of_service().is_some() {
            continue;
        }
        let mut query = |request: &[u8]| reader.query(&views.latest(), request);
        let (alarms, is_compacting) = match (
            query(&kv_requests::list_alarms()),
            query(&kv_requests::compaction_progress()),
        ) {
            (Ok(alarms), Ok(progress)) => {
                (kv_requests::alarms(&alarms.body), kv_requests::is_compacting(&progress.body))
            }
            (Err(error), _) | (_, Err(error)) => {
                tracing::warn!(%error, "cannot read the alarms");
                continue;
            }
        };
        let full: Vec<_> = alarms.into_iter().filter(|it| it.kind == AlarmKind::NoSpace).collect();
        let in_use_bytes = views.latest().size().in_use_bytes();
        if is_compacting || exceeds(&node, in_use_bytes, IN_USE_PERCENT) {
            continue;
        }
        // The size decides, because another member may have cleared the alarm already. The quota
        // does not count unused space, so a failure need not keep the alarm, or be repeated.
        let peak_bytes = views.latest().size().peak_bytes();
        let is_due = exceeds(&node, peak_bytes, FULL_PERCENT)
            || exceeds(&node, peak_bytes.saturating_sub(in_use_bytes), UNUSED_PERCENT);
        if is_due && failed_at_peak != Some(peak_bytes) {
            tracing::info!(peak_bytes, in_use_bytes, "starting an automatic defragmentation");
            let result = node.defragment().await;
            failed_at_peak = None;
            if let Err(error) = result {
                tracing::warn!(%error, "cannot defragment the database, which was full");
                failed_at_peak = Some(peak_bytes);
            }
        }
        for alarm in full {
            disarm(&node, alarm).await;
        }
    }
}

fn exceeds(node: &Node, bytes: u64, percent: u64) -> bool {
    node.status.budget.quota_bytes().is_some_and(|quota| bytes > quota / 100 * percent)
}

async fn disarm(node: &Arc<Node>, alarm: Alarm) {
    let is_own = alarm.member_id == node.member_id();
    if is_own || node.status.leader.leads() && !node.raft.is_responding(alarm.member_id).await {
        let member = format!("{:x}", alarm.member_id);
        tracing::info!(member, "the database has room again; clearing the NOSPACE alarm");
        node.propose_unattended(kv_requests::disarm(alarm));
    }
}
