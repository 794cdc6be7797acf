//! Reports, for `doctor`, the flags that would matter if this member were restarted now.

use std::sync::Arc;

use instar_config::{InitialMember, Url};
use instar_raft::MemberRecord;
use proto::instar::v1 as pb;

use crate::backup::LastBackup;
use crate::live_limits::LiveLimits;

#[derive(Debug, Clone, Default)]
pub struct StartFlags {
    pub forces_new_cluster: bool,
    pub limits: Arc<LiveLimits>,
    pub safeguards: pb::Safeguards,
    pub last_backup: Option<Arc<LastBackup>>,
    /// `--initial-cluster`, if the member runs with `--auto-join`. Otherwise it is never read again.
    pub listed_members: Option<Vec<InitialMember>>,
    pub unsafe_settings: Vec<String>,
}

impl StartFlags {
    pub fn describe(&self, members: &[MemberRecord]) -> pb::StartFlags {
        let is_listed = |member: &MemberRecord| {
            let urls = Url::parse_valid(&member.peer_urls);
            let is_own = |listed: &Url| urls.iter().any(|url| url.same_place(listed));
            let has_url = |listed: &InitialMember| listed.peer_urls.iter().any(is_own);
            self.listed_members.as_ref().is_none_or(|listed| listed.iter().any(has_url))
        };
        let voters = members.iter().filter(|member| !member.is_learner && !member.name.is_empty());
        let has_sent_backup = self.last_backup.as_ref().is_some_and(|it| it.has_sent());
        pb::StartFlags {
            forces_new_cluster: self.forces_new_cluster,
            has_auto_compaction: self.limits.retention() != pb::Retention::default(),
            retention: Some(self.limits.retention()),
            safeguards: Some(pb::Safeguards { has_sent_backup, ..self.safeguards }),
            unsafe_settings: self.unsafe_settings.clone(),
            unlisted_voters: voters.filter(|it| !is_listed(it)).map(|it| it.name.clone()).collect(),
        }
    }
}
