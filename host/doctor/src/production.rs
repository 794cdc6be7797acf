//! The production checklist of `docs/production.md`, and where the cluster's limits come from.

use proto::instar::v1 as pb;
use proto::member_label;

use crate::Finding;
use crate::load::size;
use crate::settings::describe_retention;

/// What the checklist needs to know besides the members' flags.
#[derive(Debug, Clone, Copy)]
pub struct ClusterFacts {
    pub voters: usize,
    pub has_authentication: bool,
    /// Whether a client, such as Kubernetes, has compacted the history.
    pub is_compacted: bool,
}

/// Whether a member listens beyond loopback.
pub fn is_public(members: &[pb::UpgradeMember]) -> bool {
    members.iter().filter_map(safeguards).any(|it| it.is_public)
}

/// `None` for a member that is down, or that runs an earlier release.
fn safeguards(member: &pb::UpgradeMember) -> Option<pb::Safeguards> {
    member.start_flags.as_ref()?.safeguards
}

type MemberItem = (fn(pb::Safeguards) -> bool, &'static str, &'static str);

const OF_EACH_MEMBER: [MemberItem; 4] = [
    (
        |it| it.has_client_tls,
        "clients connect without TLS",
        "use https client URLs, with --cert-file and --key-file",
    ),
    (
        |it| it.verifies_peers,
        "whoever reaches the peer port has full access",
        "use https peer URLs, with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
    ),
    (|it| it.has_auto_join, "a lost disk needs an operator", "start all members with --auto-join"),
    (
        |it| it.syncs_its_log,
        "a power failure loses acknowledged writes",
        "remove --unsafe-no-fsync",
    ),
];

pub fn checklist(members: &[pb::UpgradeMember], facts: ClusterFacts) -> Vec<Finding> {
    let reported = || members.iter().filter_map(safeguards);
    if reported().next().is_none() {
        return vec![crate::not_checked(
            "the production checklist",
            "the members run an earlier release",
        )];
    }
    let mut found = Vec::new();
    for (is_met, fault, advice) in OF_EACH_MEMBER {
        let lacking = members.iter().filter(|it| safeguards(it).is_some_and(|it| !is_met(it)));
        let names = Vec::from_iter(lacking.map(member_label)).join(", ");
        if !names.is_empty() {
            found.push(Finding::Problem(format!("production: on {names}, {fault}"), advice));
        }
    }
    let mut flags = members.iter().flat_map(|it| &it.start_flags);
    let of_cluster = [
        (
            facts.has_authentication,
            "authentication is off",
            "add the user root, and run `instarctl auth enable`",
        ),
        (
            facts.voters >= 3,
            "the cluster does not survive the loss of a member",
            "run three or five voters",
        ),
        (
            facts.is_compacted || flags.any(|it| it.has_auto_compaction),
            "nothing compacts the history, which will fill the quota",
            "run `instarctl limits set --retention 1h`, unless Kubernetes compacts this cluster",
        ),
        (
            reported().any(|it| it.has_archive || it.has_sent_backup),
            "there is no backup",
            "set --archive-url, or run `instarctl snapshot save` every day",
        ),
    ];
    let unmet = of_cluster.into_iter().filter(|(is_met, ..)| !is_met);
    found.extend(
        unmet.map(|(_, fault, advice)| Finding::Problem(format!("production: {fault}"), advice)),
    );
    if found.is_empty() {
        found.push(Finding::Ok("the cluster meets the production checklist".to_owned()));
    }
    found
}

/// One line each for the quota and the retention, with the source of its value.
pub fn limits(response: &pb::LimitsResponse) -> [String; 2] {
    let [cluster, flags] = [response.cluster, response.flags].map(Option::unwrap_or_default);
    let quota = match cluster.quota_bytes.or(flags.quota_bytes).unwrap_or(-1) {
        ..0 => "none".to_owned(),
        bytes => format!("{} ({bytes} bytes)", size(bytes as f64)),
    };
    let retention = describe_retention(&cluster.retention.or(flags.retention).unwrap_or_default());
    let source = |is_set, flag| match is_set {
        Some(()) => "set for the cluster".to_owned(),
        None => format!("from each member's --{flag}"),
    };
    [
        format!("quota: {quota}, {}", source(cluster.quota_bytes.map(drop), "quota-backend-bytes")),
        format!(
            "retention: {retention}, {}",
            source(cluster.retention.map(drop), "auto-compaction-retention")
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_missing_safeguard_is_one_problem() {
        let problems = |is_met, voters| {
            let safeguards = Some(pb::Safeguards {
                is_public: true,
                has_client_tls: is_met,
                verifies_peers: is_met,
                has_auto_join: is_met,
                has_archive: false,
                syncs_its_log: is_met,
                has_sent_backup: is_met,
            });
            let start_flags = Some(pb::StartFlags { safeguards, ..Default::default() });
            let member = pb::UpgradeMember { start_flags, ..Default::default() };
            let members = [member.clone(), member, pb::UpgradeMember::default()];
            let facts = ClusterFacts { voters, has_authentication: is_met, is_compacted: is_met };
            checklist(&members, facts).iter().filter(|it| it.is_problem()).count()
        };
        assert_eq!([problems(true, 3), problems(true, 1), problems(false, 1)], [0, 1, 8]);
    }
}
