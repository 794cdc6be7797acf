//! Reports, for `doctor`, the flags that would matter if this member were restarted now.

use instar_config::{AutoCompaction, InitialMember, Url};
use instar_raft::MemberRecord;
use proto::instar::v1 as pb;

#[derive(Debug, Clone, Default)]
pub struct StartFlags {
    pub forces_new_cluster: bool,
    pub auto_compaction: Option<AutoCompaction>,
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
        pb::StartFlags {
            forces_new_cluster: self.forces_new_cluster,
            has_auto_compaction: self.auto_compaction.is_some(),
            retention: Some(self.retention()),
            unsafe_settings: self.unsafe_settings.clone(),
            unlisted_voters: voters.filter(|it| !is_listed(it)).map(|it| it.name.clone()).collect(),
        }
    }

    fn retention(&self) -> pb::Retention {
        match self.auto_compaction {
            None => pb::Retention::default(),
            Some(AutoCompaction::Periodic(period)) => {
                let period_ns = u64::try_from(period.as_nanos()).unwrap_or(u64::MAX);
                pb::Retention { period_ns, revisions: 0 }
            }
            Some(AutoCompaction::Revision(revisions)) => pb::Retention { period_ns: 0, revisions },
        }
    }
}
