//! Logs the applied changes that operators follow: users, roles, authentication, alarms,
//! compactions and members. Messages and field names are etcd's, because alerts match on them.
//!
//! Every member logs a change when it applies it, so entries that are replayed after a crash are
//! logged again, with the same `index`. Rejected requests are not logged. Fields are picked one by
//! one: a request is never printed whole, because it may hold a password hash.
//!
//! The server has these messages in common with etcd. Other modules log those about connections, snapshots and
//! defragmentation. A field that is a list is one comma-separated string.
//!
//! - Authentication: `enabled authentication`, `disabled authentication`.
//! - Users: `added a user`, `deleted a user`, `changed a password of a user`, `granted a role to a user`,
//!   `revoked a role from a user`.
//! - Roles: `created a role`, `deleted a role`, `granted/updated a permission to a user`,
//!   `revoked a permission on range`.
//! - Members: `added member`, `promote member`, `updated member`, `removed member`,
//!   `established TCP streaming connection with remote peer`.
//! - Alarms: `alarm raised`, `alarm disarmed`.
//! - Maintenance: `compact tree index`, `finished scheduled compaction`, `saved snapshot`, `compacted Raft logs`,
//!   `finished defragment`, `successfully sent database snapshot to client`.

use std::time::Instant;

use bytes::Bytes;
use instar_metrics::metrics;
use instar_raft::membership::MemberRecord;
use instar_runtime::{Entry, Outcome};
use prost::Message;
use proto::AlarmKind;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmResponse, InternalRaftRequest};
use proto::instar::kv::{Asker, CompactionProgress};

use super::fields::Fields;
use super::operation_metrics::ETCD;

/// Field number in `instar.kv.Request`.
const COMPACTION_STEP: u32 = 2;
/// Field numbers in `etcdserverpb.InternalRaftRequest`.
const COMPACTION: u32 = 7;
const ALARM: u32 = 10;
const AUTH: std::ops::RangeInclusive<u32> = 1000..=1299;

#[derive(Default)]
pub(super) struct ChangeLog {
    /// When the compaction in progress started, unless that was before this process did.
    compaction_started: Option<Instant>,
    /// The last compaction that was logged as finished. Two leaders may both propose its last step.
    finished_revision: i64,
}

impl ChangeLog {
    /// Logs the changes in a committed batch. Reads and writes of keys are not decoded.
    pub(super) fn applied(&mut self, entries: &[Entry], outcomes: &[Outcome]) {
        let is_logged = |(field, _)| matches!(field, COMPACTION | ALARM) || AUTH.contains(&field);
        for (entry, outcome) in entries.iter().zip(outcomes) {
            let Ok(body) = &outcome.response else { continue };
            match Fields(&entry.command).next() {
                Some((ETCD, request)) if Fields(request).any(is_logged) => {
                    // A custom state machine may accept commands that are not etcd's.
                    if let Ok(request) = InternalRaftRequest::decode(request) {
                        self.request(entry, &request, body);
                    }
                }
                Some((COMPACTION_STEP, _)) => self.compaction_step(body),
                _ => {}
            }
        }
    }

    fn request(&mut self, entry: &Entry, request: &InternalRaftRequest, body: &Bytes) {
        let index = entry.index;
        if let Some(compaction) = &request.compaction {
            self.compaction_started = Some(Instant::now());
            metrics().maintenance.compactions.inc();
            tracing::info!(revision = compaction.revision, index, "compact tree index");
        } else if let Some(alarm) = &request.alarm {
            // The response lists the alarms that the request affected.
            for affected in AlarmResponse::decode(body.clone()).unwrap_or_default().alarms {
                let name = AlarmKind::from_number(affected.alarm).map_or("NONE", AlarmKind::name);
                let from = hex(affected.member_id);
                match alarm.action() {
                    AlarmAction::Get => {}
                    AlarmAction::Activate => tracing::warn!(alarm = name, from, "alarm raised"),
                    AlarmAction::Deactivate => tracing::warn!(alarm = name, from, "alarm disarmed"),
                }
            }
        } else {
            let caller = Asker::decode(entry.command.clone()).unwrap_or_default().identity;
            let by = caller.as_ref().map(|caller| caller.user.as_str());
            log_user_change(request, index, by);
            log_role_change(request, index, by);
        }
    }

    fn compaction_step(&mut self, body: &Bytes) {
        let progress = CompactionProgress::decode(body.clone()).unwrap_or_default();
        if progress.pending || progress.finished_revision <= self.finished_revision {
            return;
        }
        self.finished_revision = progress.finished_revision;
        tracing::info!(
            "compact-revision" = progress.finished_revision,
            took = self.compaction_started.take().map(|at| tracing::field::debug(at.elapsed())),
            "finished scheduled compaction"
        );
    }
}

/// `by` is the authenticated caller, if there is one.
fn log_user_change(request: &InternalRaftRequest, index: u64, by: Option<&str>) {
    if request.auth_enable.is_some() {
        tracing::info!(index, by, "enabled authentication");
    } else if request.auth_disable.is_some() {
        tracing::info!(index, by, "disabled authentication");
    } else if let Some(user) = &request.auth_user_add {
        tracing::info!("user-name" = user.name, index, by, "added a user");
    } else if let Some(user) = &request.auth_user_delete {
        tracing::info!("user-name" = user.name, index, by, "deleted a user");
    } else if let Some(user) = &request.auth_user_change_password {
        tracing::info!("user-name" = user.name, index, by, "changed a password of a user");
    } else if let Some(grant) = &request.auth_user_grant_role {
        tracing::info!(
            "user-name" = grant.user,
            "added-role-name" = grant.role,
            index,
            by,
            "granted a role to a user"
        );
    } else if let Some(revoke) = &request.auth_user_revoke_role {
        tracing::info!(
            "user-name" = revoke.name,
            "revoked-role-name" = revoke.role,
            index,
            by,
            "revoked a role from a user"
        );
    }
}

fn log_role_change(request: &InternalRaftRequest, index: u64, by: Option<&str>) {
    if let Some(role) = &request.auth_role_add {
        tracing::info!("role-name" = role.name, index, by, "created a role");
    } else if let Some(role) = &request.auth_role_delete {
        tracing::info!("role-name" = role.role, index, by, "deleted a role");
    } else if let Some(grant) = &request.auth_role_grant_permission {
        let permission = grant.perm.clone().unwrap_or_default();
        // etcd calls the role a user here.
        tracing::info!(
            "user-name" = grant.name,
            "permission-name" = permission.perm_type().as_str_name(),
            key = %String::from_utf8_lossy(&permission.key),
            "range-end" = %String::from_utf8_lossy(&permission.range_end),
            index,
            by,
            "granted/updated a permission to a user"
        );
    } else if let Some(revoke) = &request.auth_role_revoke_permission {
        tracing::info!(
            "role-name" = revoke.role,
            key = %String::from_utf8_lossy(&revoke.key),
            "range-end" = %String::from_utf8_lossy(&revoke.range_end),
            index,
            by,
            "revoked a permission on range"
        );
    }
}

/// Logs the differences between two memberships.
pub(super) fn log_membership(own_id: u64, before: &[MemberRecord], after: &[MemberRecord]) {
    let own = hex(own_id);
    for member in after {
        let (id, urls) = (hex(member.id), member.peer_urls.join(","));
        let Some(old) = before.iter().find(|old| old.id == member.id) else {
            tracing::info!(
                "local-member-id" = own,
                "added-peer-id" = id,
                "added-peer-peer-urls" = urls,
                "added-peer-is-learner" = member.is_learner,
                "added member"
            );
            continue;
        };
        if old.is_learner && !member.is_learner {
            tracing::info!("local-member-id" = own, "promoted-member-id" = id, "promote member");
        }
        if old.peer_urls != member.peer_urls {
            tracing::info!(
                "local-member-id" = own,
                "updated-remote-peer-id" = id,
                "updated-remote-peer-urls" = urls,
                "updated member"
            );
        }
    }
    for old in before.iter().filter(|old| after.iter().all(|member| member.id != old.id)) {
        tracing::info!(
            "local-member-id" = own,
            "removed-remote-peer-id" = hex(old.id),
            "removed-remote-peer-urls" = old.peer_urls.join(","),
            "removed member"
        );
    }
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}
