//! What a waiting member tells its operator and its peers.
//!
//! Invariant: a member suggests `--force-new-cluster` only if it reaches peers that have data, but
//! no leader. No message advises removing members from `--initial-cluster`.

use instar_raft::awaited::{Absent, Awaited};
use instar_raft::history;
use instar_raft::joining::survey::Answer;
use instar_raft::quorum_watch::QUORUM_ADVICE;
use proto::instar::peer::JoinResponse;
use proto::instar::peer::join_response::Outcome;

use super::decide::own_obstacle;
use super::facts::{Archive, Disk, Facts, Peer, Sign, Wait};

const INITIAL_MEMBERS: &str = "A new cluster is founded only when all initial members answer and \
    none has data. Start the missing members, and check that their volumes are mounted. If the \
    cluster has other members by now, put those into --initial-cluster";
const CLUSTER: &str = "Start the missing members with their data, and check that their volumes are \
    mounted. If the cluster has other members by now, put those into --initial-cluster. If no \
    member has data, restore a backup on all of them";
const LOG_DISK: &str = "Mount the disk of --wal-dir. Only if that disk is lost for good, and the \
    other members have a quorum, delete the link member/log.wal in the data directory: this member \
    then replaces itself";
const ONE_CLUSTER: &str = "Stop the members of the cluster that you do not want, or correct \
    --initial-cluster";
const ADDITION: &str = "If this is the right cluster, run `instarctl member add` for this member";
const OWN_CLUSTER: &str = "This member's data is unchanged. To keep that data, stop the members of \
    the other cluster. To join the other cluster instead, move this member's data directory away";
const OWN_ADDRESS: &str = "Check --initial-advertise-peer-urls and --listen-peer-urls. If no other \
    host has this member's name, you can also move its data directory away";
const ONE_FORCED_MEMBER: &str = "Remove --force-new-cluster from all members but one";

pub fn awaited(wait: &Wait, facts: &Facts) -> Awaited {
    let plain =
        |summary: &str, advice| Awaited { summary: summary.to_owned(), absent: Vec::new(), advice };
    let with_peers = |summary, advice| Awaited {
        absent: facts.peers.iter().filter_map(|peer| absent(peer, facts)).collect(),
        ..plain(summary, advice)
    };
    match wait {
        Wait::Answers => plain("waiting for the other members to answer", ""),
        Wait::LogDisk => plain("waiting for the disk of the log", LOG_DISK),
        Wait::Quorum => with_peers("no quorum: waiting to join, but", QUORUM_ADVICE),
        Wait::Cluster => with_peers("waiting to join, but no member has a cluster:", CLUSTER),
        Wait::InitialMembers => with_peers("waiting for the initial members:", INITIAL_MEMBERS),
        Wait::NotFounding(sign) => {
            let summary = format!(
                "waiting to join, and not founding a cluster, because {}",
                reason(*sign, facts)
            );
            let mut awaited = with_peers(&summary, advice(*sign));
            if !awaited.absent.is_empty() {
                awaited.summary.push(':');
            }
            awaited
        }
        Wait::OneCluster => with_peers("waiting to join, but two clusters answer:", ONE_CLUSTER),
        Wait::Addition => plain(
            "waiting to join: this member runs with --auto-join-replace-only, and the cluster does not \
             know its name",
            ADDITION,
        ),
        Wait::Place(no_place) => plain(&format!("waiting to join: {no_place}"), ""),
        Wait::OwnCluster => with_peers(
            "waiting to join, but the cluster that answers is not known to have this member's data:",
            OWN_CLUSTER,
        ),
        Wait::OwnAddress => plain(
            "waiting to join: this member's ID was removed or is unknown, and it does not answer at \
             its own peer URL",
            OWN_ADDRESS,
        ),
        Wait::OneForcedMember => {
            with_peers("waiting to force a new cluster, but", ONE_FORCED_MEMBER)
        }
    }
}

fn absent(peer: &Peer, facts: &Facts) -> Option<Absent> {
    let (what, why) = match &peer.answer {
        Answer::Pending => ("has not answered yet", None),
        Answer::Silent(error) | Answer::Garbled(error) => ("does not answer", Some(error.clone())),
        Answer::Incompatible => (
            "cannot admit a member yet",
            Some(
                "it runs etcd, takes over from etcd, or runs a release without --auto-join"
                    .to_owned(),
            ),
        ),
        Answer::Itself => ("has this member's own address", None),
        Answer::Empty { cluster_id, .. } if *cluster_id != facts.flags.cluster_id => {
            ("has no data, and a different --initial-cluster or --initial-cluster-token", None)
        }
        Answer::Empty { .. } if matches!(facts.disk, Disk::Empty) => return None,
        Answer::Empty { .. } => ("has no data", None),
        Answer::Undecided(reason) | Answer::Waiting(reason) => ("waits too", Some(reason.clone())),
        Answer::Forcing => ("starts with --force-new-cluster", None),
        Answer::Running(running) if running.leader_urls.is_none() => ("has no leader", None),
        Answer::Running(running) => {
            ("has a leader", running.cluster.history.as_ref().map(history::describe))
        }
    };
    Some(Absent { who: format!("{} {what}", peer.name), why })
}

fn reason(sign: Sign, facts: &Facts) -> String {
    match (sign, &facts.archive) {
        (Sign::FlagExisting, _) => "it runs with --initial-cluster-state=existing".to_owned(),
        (Sign::FlagReplica, _) => "it runs with --auto-join-replica".to_owned(),
        (Sign::SetAside, _) => "its data directory has member.set-aside".to_owned(),
        (Sign::EarlierLog, _) => {
            "--wal-dir has an existing log that belongs to this data directory".to_owned()
        }
        (Sign::Caller(id), _) => format!("member {id:x} of a running cluster has contacted it"),
        (Sign::ArchiveUnknown, Archive::Unknown(why)) => {
            format!("its archive cannot be listed ({why})")
        }
        (Sign::Archive | Sign::ArchiveUnknown, _) => {
            "its archive has data of this cluster".to_owned()
        }
    }
}

fn advice(sign: Sign) -> &'static str {
    match sign {
        Sign::FlagExisting | Sign::FlagReplica | Sign::SetAside => CLUSTER,
        Sign::EarlierLog => {
            "Check that the volume of --data-dir is mounted, and start the missing members. If no \
             member has data, restore a backup. For a new, empty cluster, move that log away, and \
             restart this member"
        }
        Sign::Caller(_) => {
            "Put the cluster's current voters into --initial-cluster. If only replicas are left, \
             start one of them as a cluster of its own: see Quorum loss in the manual. If the \
             member that made contact is left over from a cluster that you no longer want, stop \
             it, and restart this member"
        }
        Sign::Archive => {
            "Start the missing members with their data, and check that their volumes are mounted. If \
             no member has data, restore the archive. For a new, empty cluster, use another \
             --archive-url or --initial-cluster-token"
        }
        Sign::ArchiveUnknown => "Check --archive-url and its credentials",
    }
}

/// The response to other starting members.
pub fn response(facts: &Facts) -> JoinResponse {
    let (outcome, reason) = match (&facts.disk, own_obstacle(facts)) {
        (Disk::Usable(_), _) => (Outcome::Forcing, String::new()),
        (Disk::LogDiskMissing, _) => {
            (Outcome::NoLeader, "the disk of its log is missing".to_owned())
        }
        (Disk::Unusable(..), _) => (Outcome::NoLeader, "its data directory is unusable".to_owned()),
        (Disk::Empty, Some(Wait::NotFounding(sign))) => (Outcome::NoLeader, reason(sign, facts)),
        (Disk::Empty, Some(_)) => (Outcome::NotNow, "it has just started".to_owned()),
        (Disk::Empty, None) => (Outcome::NoData, String::new()),
    };
    JoinResponse {
        outcome: outcome.into(),
        reason,
        cluster_id: facts.flags.cluster_id,
        member_id: facts.flags.member_id,
        responder: facts.incarnation.to_vec().into(),
        ..JoinResponse::default()
    }
}
