//! What this member's flags would do at its next start, for `doctor`.

use instar_config::{InitialMember, Url};
use instar_raft::MemberRecord;
use proto::instar::v1 as pb;

#[derive(Debug, Clone, Default)]
pub struct StartFlags {
    pub forces_new_cluster: bool,
    pub has_auto_compaction: bool,
    /// `--initial-cluster`, if the member runs with `--auto-join`. Otherwise it is never read again.
    pub listed_members: Option<Vec<InitialMember>>,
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
            has_auto_compaction: self.has_auto_compaction,
            unlisted_voters: voters.filter(|it| !is_listed(it)).map(|it| it.name.clone()).collect(),
        }
    }
}
