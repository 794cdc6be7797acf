//! The check that somebody backs the cluster up.

use proto::instar::v1 as pb;

use crate::Finding;

const DAY_S: u64 = 24 * 60 * 60;
/// A daily job may fail once.
const MAX_AGE_S: u64 = 2 * DAY_S;

/// No finding unless all members report, because any of them may have sent the last backup.
pub fn backup(history: &pb::HistoryResponse) -> Option<Finding> {
    let ages = history.members.iter().map(|member| member.backup_age_s);
    let age_s = ages.min().flatten().filter(|age_s| *age_s > MAX_AGE_S)?;
    Some(Finding::Problem(
        format!("no backup was saved, and nothing was archived, for {} days", age_s / DAY_S),
        "run `instarctl snapshot save` every day, or set --archive-url; a copy of `member/snap/db` is no \
         backup",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_recent_backup_or_one_silent_member_is_no_problem() {
        let is_problem = |ages: [Option<u64>; 2]| {
            let member = |backup_age_s| pb::MemberHistory { backup_age_s, ..Default::default() };
            backup(&pb::HistoryResponse { header: None, members: ages.map(member).into() })
                .is_some()
        };
        let old = Some(3 * DAY_S);
        assert_eq!(
            [old, Some(DAY_S), None].map(|other| is_problem([old, other])),
            [true, false, false]
        );
    }
}
