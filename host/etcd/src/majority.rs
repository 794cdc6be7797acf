//! A safety check for a take-over: compares the voters that an Instar member has counted with what the
//! running etcd members report. It also advises which members to replace next. The server and
//! `instarctl doctor` share this logic, and do the I/O themselves.
//!
//! Once a majority of the voters runs Instar, no etcd member can have a quorum, so an etcd member that
//! reports one proves the count wrong. The check uses none of etcd's files, so it works even if those were
//! misread.

use std::collections::BTreeSet;

/// The header in which a forwarding member reports the voters that it counts, as [`format_ids`] does.
pub const VOTERS_HEADER: &str = "instar-voters";
/// The message with which a forwarding member fails a call if it has no member to forward to.
pub const NO_UPSTREAM: &str =
    "instar: this member is taking over from etcd, and no other can serve";

/// The voters as one member counts them.
#[derive(Clone, Debug)]
pub struct Count {
    pub voters: BTreeSet<u64>,
    /// The members that run Instar, voters or not.
    pub on_instar: BTreeSet<u64>,
    /// Whether the member concludes that a majority of the voters runs Instar.
    pub takes_over: bool,
}

/// The response of a member that runs etcd.
#[derive(Clone, Debug)]
pub struct EtcdReport {
    pub url: String,
    /// The IDs of the cluster's voters. Empty if the member did not list them.
    pub voters: BTreeSet<u64>,
    /// Whether it has served a linearizable read, which takes a leader with a quorum.
    pub has_quorum: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Contradiction {
    #[error(
        "etcd at {url} has a leader with a quorum, although Instar counts a majority of [{own}]"
    )]
    HasQuorum { url: String, own: String },
    #[error(
        "etcd at {url} has the voters [{etcds}], and most of them do not run Instar, although \
         Instar counts a majority of [{own}]"
    )]
    MayElect { url: String, etcds: String, own: String },
    #[error("etcd at {url} has the voters [{etcds}], and Instar counts [{own}]")]
    OtherVoters { url: String, etcds: String, own: String },
}

impl Count {
    pub fn new(voters: BTreeSet<u64>, on_instar: BTreeSet<u64>) -> Self {
        let takes_over = voters.intersection(&on_instar).count() > voters.len() / 2;
        Self { voters, on_instar, takes_over }
    }

    /// The strongest objection in the reports.
    pub fn contradiction(&self, reports: &[EtcdReport]) -> Option<Contradiction> {
        let own = format_ids(&self.voters);
        let find = |is_it: &dyn Fn(&EtcdReport) -> bool| {
            reports.iter().find(|it| is_it(it)).map(|it| (it.url.clone(), format_ids(&it.voters)))
        };
        if !self.takes_over {
            let differs = |it: &EtcdReport| !it.voters.is_empty() && it.voters != self.voters;
            let (url, etcds) = find(&|it| it.has_quorum && differs(it))?;
            return Some(Contradiction::OtherVoters { url, etcds, own });
        }
        if let Some((url, _)) = find(&|it| it.has_quorum) {
            return Some(Contradiction::HasQuorum { url, own });
        }
        // The member that was just replaced may have been etcd's leader.
        let (url, etcds) =
            find(&|it| it.voters.difference(&self.on_instar).count() > it.voters.len() / 2)?;
        Some(Contradiction::MayElect { url, etcds, own })
    }

    /// How many voters run Instar.
    pub fn replaced(&self) -> usize {
        self.voters.intersection(&self.on_instar).count()
    }

    /// How many voters can run Instar while etcd keeps its quorum.
    pub fn replaceable(&self) -> usize {
        self.voters.len().saturating_sub(1) / 2
    }

    /// What the operator should do next. `on_etcd` names the members that do not run Instar.
    pub fn next_step(&self, on_etcd: &[String]) -> String {
        if self.replaced() < self.replaceable() {
            "replace one voter, so that etcd keeps its quorum".to_owned()
        } else {
            // An etcd member that is left running would keep its clients, but could not serve them. Do not
            // wait for the leader to exit: it tries to transfer leadership for 7 s, which would add to the
            // downtime.
            format!(
                "stop all remaining etcd members ({}) together, and start Instar on each as soon as \
                 its etcd has exited",
                on_etcd.join(", ")
            )
        }
    }
}

/// A member's name, or its ID if it was never started.
pub fn label(id: u64, name: &str) -> String {
    match name {
        "" => format!("member {id:x}"),
        name => name.to_owned(),
    }
}

pub fn format_ids(ids: &BTreeSet<u64>) -> String {
    ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(",")
}

pub fn parse_ids(text: &str) -> Option<BTreeSet<u64>> {
    text.split_terminator(',').map(|id| u64::from_str_radix(id, 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(voters: &[u64], on_instar: &[u64]) -> Count {
        Count::new(voters.iter().copied().collect(), on_instar.iter().copied().collect())
    }

    #[test]
    fn etcd_contradicts_a_majority_for_as_long_as_it_can_have_a_quorum() {
        let cases: [(&[u64], &[u64], &[u64], bool, &str); 9] = [
            (&[1], &[1], &[1, 2, 3], true, "HasQuorum"),
            (&[1], &[1], &[1], true, "HasQuorum"),
            (&[1], &[1], &[], true, "HasQuorum"),
            (&[1], &[1], &[1, 2, 3], false, "MayElect"),
            (&[1], &[1, 2], &[1, 2, 3], false, "None"),
            (&[1, 2, 3], &[1, 2], &[1, 2, 3, 4], false, "None"),
            (&[1, 2, 3], &[1], &[1, 2, 3], true, "None"),
            (&[1, 2, 3], &[1], &[1, 2, 4], true, "OtherVoters"),
            (&[1, 2, 3], &[1], &[1, 2], false, "None"),
        ];
        for (own, on_instar, voters, has_quorum, expected) in cases {
            let voters = voters.iter().copied().collect();
            let report = EtcdReport { url: "u".to_owned(), voters, has_quorum };
            let found = count(own, on_instar).contradiction(std::slice::from_ref(&report));
            assert!(format!("{found:?}").contains(expected), "{own:?}, {report:?}: {found:?}");
        }
    }

    #[test]
    fn voters_are_replaced_singly_only_while_etcd_keeps_its_quorum() {
        for (size, singly) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2), (6, 2), (7, 3)] {
            let voters: Vec<u64> = (1..=size).collect();
            for replaced in 0..voters.len() {
                let with_learner = [&voters[..replaced], &[99]].concat();
                let step = count(&voters, &with_learner).next_step(&[]);
                assert_eq!(step.starts_with("replace one"), replaced < singly, "{size}: {step}");
            }
        }
    }

    #[test]
    fn ids_survive_a_round_trip() {
        for ids in [BTreeSet::new(), BTreeSet::from([10, u64::MAX])] {
            assert_eq!(parse_ids(&format_ids(&ids)), Some(ids));
        }
        assert_eq!(parse_ids("a,,z"), None);
    }
}
