//! The flags that should be the same on all members. A member that does not report a value is
//! left out.

use std::collections::BTreeMap;

use proto::instar::v1 as pb;
use proto::member_label;

use crate::Finding;
use crate::network::name;

/// The units of a duration in a flag, with their nanoseconds.
const UNITS: [(&str, u64); 5] = [
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
];

pub(crate) fn retentions(members: &[pb::UpgradeMember]) -> Option<Finding> {
    let reported = members.iter().filter_map(|member| {
        let retention = member.start_flags.as_ref()?.retention.as_ref()?;
        Some((describe_retention(retention), member_label(member)))
    });
    Some(Finding::Problem(
        format!("the members' auto-compaction differs: {}", differences(reported)?),
        "set the same --auto-compaction-mode and --auto-compaction-retention on all members: only those of the current leader apply",
    ))
}

pub(crate) fn quotas(cluster: &pb::ClusterStatus) -> Option<Finding> {
    let reported = cluster.members.iter().filter_map(|member| {
        let quota = match member.status.as_ref()?.db_size_quota {
            // etcd before 3.6 does not report it.
            0 => return None,
            ..0 => "none".to_owned(),
            bytes => format!("{bytes} bytes"),
        };
        Some((quota, name(member)))
    });
    Some(Finding::Problem(
        format!("the members' quotas differ: {}", differences(reported)?),
        "set the same --quota-backend-bytes on all members: the member with the smallest quota can stop all writes",
    ))
}

pub(crate) fn describe_retention(retention: &pb::Retention) -> String {
    match (retention.period_ns, retention.revisions) {
        (0, 0) => "off".to_owned(),
        (0, revisions) => format!("{revisions} revisions"),
        (nanos, _) => {
            let exact = UNITS.into_iter().find(|(_, size)| nanos.is_multiple_of(*size));
            let (unit, size) = exact.unwrap_or(("ns", 1));
            format!("{}{unit}", nanos / size)
        }
    }
}

/// Lists each value with the names of its members. `None` if all have the same value.
fn differences(reported: impl Iterator<Item = (String, String)>) -> Option<String> {
    let mut names: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (value, name) in reported {
        names.entry(value).or_default().push(name);
    }
    let groups = names.iter().map(|(value, names)| format!("{value} on {}", names.join(", ")));
    (names.len() > 1).then(|| Vec::from_iter(groups).join("; "))
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{Member, StatusResponse};

    use super::*;

    #[test]
    fn retentions_differ_by_mode_or_value_but_not_by_being_unknown() {
        let line = |reported: &[Option<pb::Retention>]| {
            let member = |(at, retention): (usize, &Option<pb::Retention>)| pb::UpgradeMember {
                id: at as u64,
                start_flags: Some(pb::StartFlags { retention: *retention, ..Default::default() }),
                ..Default::default()
            };
            retentions(&Vec::from_iter(reported.iter().enumerate().map(member))).map(|it| it.line())
        };
        let period = |ms: u64| Some(pb::Retention { period_ns: ms * 1_000_000, revisions: 0 });
        let revisions = |revisions| Some(pb::Retention { period_ns: 0, revisions });
        assert_eq!(line(&[period(1), None, period(1)]), None);
        assert_eq!(line(&[None, period(0)]), None);
        for (reported, expected) in [
            ([period(0), period(3_600_000), period(0)], "1h on 1; off on 0, 2"),
            ([period(5_400_000), None, period(1_500)], "1500ms on 2; 90m on 0"),
            ([period(1), revisions(1_000_000), None], "1000000 revisions on 1; 1ms on 0"),
        ] {
            let expected = format!("MEND the members' auto-compaction differs: {expected}");
            assert_eq!(line(&reported), Some(expected));
        }
    }

    #[test]
    fn quotas_differ_only_among_members_that_report_one() {
        let line = |reported: [i64; 3]| {
            let member = |(at, db_size_quota): (usize, i64)| pb::MemberStatus {
                member: Some(Member { name: format!("m{at}"), ..Default::default() }),
                status: Some(StatusResponse { db_size_quota, ..Default::default() }),
                ..Default::default()
            };
            let members = reported.into_iter().enumerate().map(member).collect();
            quotas(&pb::ClusterStatus { header: None, members }).map(|it| it.line())
        };
        assert_eq!(line([500, 0, 500]), None);
        assert_eq!(line([-1, -2, 0]), None);
        let expected = "MEND the members' quotas differ: 500 bytes on m0, m2; none on m1";
        assert_eq!(line([500, -1, 500]).as_deref(), Some(expected));
    }
}
