//! The side of the member that has no usable data: it asks the initial members until their responses
//! decide what it does, and meanwhile responds to them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use instar_config::{ARCHITECTURE, AutoJoin, Environment, InitialCluster, Url, limits};
use instar_env::Bug;
use proto::instar::log::Member;
use proto::instar::peer as pb;
use proto::instar::peer::auto_join_client::AutoJoinClient;
use proto::instar::peer::auto_join_server::{self, AutoJoinServer};
use proto::instar::peer::join_response::Outcome;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::raft::awaited::{Absent, Awaited};
use crate::raft::join::Joined;
use crate::raft::peer_service::{PeerListener, serve_routes, without_peer_service};
use crate::raft::quorum_watch::QUORUM_ADVICE;
use crate::raft::transport::connector::PeerConnector;
use crate::raft::transport::error::PeerError;

/// The pause between two requests to one member.
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// The leader may need four election timeouts to confirm its quorum and to miss the old member.
const ASK_ELECTION_TIMEOUTS: u32 = 6;
const FOUNDING_ADVICE: &str = "A new cluster is founded only when all initial members answer and \
    none has data. Start the missing members. If they are lost for good, restore a backup with \
    `instarctl snapshot restore`, or take them out of --initial-cluster to start without data";
const NO_DATA_ADVICE: &str = "Restore a backup with `instarctl snapshot restore`, or empty this \
    member's data directory to start without data";

/// What the data directory says about the member's past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Past {
    /// It is empty.
    Unknown,
    /// It has only files that were set aside. Their cluster must not be founded again.
    SetAside,
    /// It has a member's unusable files. An operator may have removed that member.
    Member,
    /// It has the intact files of a member that `--force-new-cluster` has left out. The old cluster
    /// may need its vote, so it waits only while it can reach a leader.
    RemovedByForce,
}

impl Past {
    /// Whether the directory has a member's files.
    pub fn has_files(self) -> bool {
        matches!(self, Self::Member | Self::RemovedByForce)
    }
}

pub struct Applicant<'a> {
    pub settings: &'a AutoJoin,
    /// `--initial-cluster`, with this member.
    pub cluster: &'a InitialCluster,
    pub name: &'a str,
    pub peer_urls: Vec<String>,
    /// That of the data directory that it will create.
    pub incarnation: [u8; 16],
    pub past: Past,
    pub election_timeout: Duration,
    pub connector: &'a Arc<PeerConnector>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// No initial member has data, so they found the cluster.
    Found,
    Joined(Joined),
    Refused(Refused),
}

/// Why a former member may not return.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error(
        "the member has been permanently removed from the cluster; to add it again, start it with an \
         empty data directory"
    )]
    NotAMember,
    #[error(
        "member {0:x} has this member's name and still answers; stop one of them, or change --name"
    )]
    StillAnswers(u64),
    #[error(
        "a cluster that --force-new-cluster began has removed this member, but no longer answers \
         with a leader. This member's data is unchanged: start it again"
    )]
    ForcedClusterIsDown,
}

/// Why there is no response from a member.
#[derive(Debug, thiserror::Error)]
enum Silence {
    #[error("no response yet")]
    Pending,
    #[error(
        "it runs etcd or a release without --auto-join; upgrade it, or use `instarctl member add` and \
         start without the flag"
    )]
    LacksAutoJoin,
    #[error(transparent)]
    Failed(#[from] PeerError),
}

/// The latest response of each other initial member, or why it gave none.
type Responses<'a> = BTreeMap<&'a str, Result<pb::JoinResponse, Silence>>;

impl Applicant<'_> {
    /// Serves the peer ports until the runtime stops, and returns once there is a decision. Until
    /// then, passes `report` whom this member waits for.
    ///
    /// # Errors
    /// A listener cannot be registered.
    pub async fn run(
        &self,
        listeners: Vec<PeerListener>,
        mut report: impl FnMut(Awaited),
    ) -> io::Result<Decision> {
        self.serve(listeners)?;
        let others = self.cluster.members.iter().filter(|member| member.name != self.name);
        let unasked = |name| (name, Err(Silence::Pending));
        let mut responses: Responses<'_> = others.clone().map(|it| unasked(&*it.name)).collect();
        let is_new = AtomicBool::new(false);
        let mut updates = stream::select_all(others.map(|member| {
            let responses = self.keep_asking(&member.peer_urls, &is_new);
            Box::pin(responses.map(|response| (&*member.name, response)))
        }));
        loop {
            match decide(&responses, self.past, self.cluster.cluster_id) {
                Ok(decision) => return Ok(decision),
                Err(awaited) => report(awaited),
            }
            // The stream ends only if there is no other member, and then nothing can change.
            let Some((name, response)) = updates.next().await else {
                return std::future::pending().await;
            };
            responses.insert(name, response);
            if !self.past.has_files() && name_is_unknown(&responses) {
                is_new.store(true, Ordering::Relaxed);
            }
        }
    }

    fn serve(&self, listeners: Vec<PeerListener>) -> io::Result<()> {
        let outcome = if self.past == Past::Unknown { Outcome::NoData } else { Outcome::NoLeader };
        let waiting = Waiting(pb::JoinResponse {
            outcome: outcome.into(),
            cluster_id: self.cluster.cluster_id,
            reason: "its data directory is unusable".to_owned(),
            ..pb::JoinResponse::default()
        });
        let routes = without_peer_service(Routes::new(AutoJoinServer::new(waiting)));
        serve_routes(routes, listeners, |reason| tracing::error!(reason, "cannot serve peers"))
    }

    /// Asks only to replace a member of its name until `is_new` is set.
    fn keep_asking(
        &self,
        urls: &[Url],
        is_new: &AtomicBool,
    ) -> impl Stream<Item = Result<pb::JoinResponse, Silence>> {
        stream::unfold(Duration::ZERO, move |pause| async move {
            tokio::time::sleep(pause).await;
            let only_replaces = !is_new.load(Ordering::Relaxed);
            Some((self.ask_or_follow(urls, only_replaces).await, ASK_INTERVAL))
        })
    }

    /// Asks a member, and then the leader if it names one.
    async fn ask_or_follow(
        &self,
        urls: &[Url],
        only_replaces: bool,
    ) -> Result<pb::JoinResponse, Silence> {
        let response = self.ask(urls.to_vec(), only_replaces).await?;
        if response.outcome() != Outcome::AskLeader {
            return Ok(response);
        }
        let urls = response.leader_urls.iter().filter_map(|url| Url::parse(url).ok());
        let reason = match self.ask(urls.collect(), only_replaces).await {
            // Only the member that was asked first can say whether it has data.
            Ok(response) if !matches!(response.outcome(), Outcome::NoData | Outcome::AskLeader) => {
                return Ok(response);
            }
            Ok(_) => "the leader has changed".to_owned(),
            Err(error) => format!("the leader does not answer ({error})"),
        };
        Ok(pb::JoinResponse { outcome: Outcome::NotNow.into(), reason, ..response })
    }

    async fn ask(&self, urls: Vec<Url>, only_replaces: bool) -> Result<pb::JoinResponse, Silence> {
        let member = Member {
            name: self.name.to_owned(),
            peer_urls: self.peer_urls.clone(),
            data_incarnation: self.incarnation.to_vec().into(),
            environments: Environment::supported_names(),
            ..Member::default()
        };
        let request = pb::JoinRequest {
            member: Some(member),
            architecture: ARCHITECTURE.to_owned(),
            token: self.settings.token.clone(),
            only_replaces,
        };
        let connect_timeout = self.election_timeout * 2;
        let channel = self.connector.channel(urls, |it| it.connect_timeout(connect_timeout));
        let mut client =
            AutoJoinClient::new(channel).max_decoding_message_size(limits::PEER_MESSAGE_BYTES);
        let limit = self.election_timeout * ASK_ELECTION_TIMEOUTS + limits::SLOW_PEER_ALLOWANCE;
        match tokio::time::timeout(limit, client.join(request)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => {
                Err(Silence::LacksAutoJoin)
            }
            Ok(Err(status)) => Err(PeerError::from(status).into()),
            Err(_) => Err(PeerError::TimedOut(limit).into()),
        }
    }
}

/// Whether a leader does not know this member's name, and no other leader may know it. After
/// `--force-new-cluster` there can be two, and a member belongs to the one that has its name.
fn name_is_unknown(responses: &Responses<'_>) -> bool {
    let mut is_unknown = false;
    for response in responses.values() {
        match response.as_ref().map(pb::JoinResponse::outcome) {
            Ok(Outcome::NotAMember) => is_unknown = true,
            Ok(Outcome::NotNow | Outcome::StillAnswers) => return false,
            Err(Silence::Pending) => return false,
            _ => {}
        }
    }
    is_unknown
}

/// Returns the decision, or else whom the member waits for and what the operator can do.
fn decide(responses: &Responses<'_>, past: Past, cluster_id: u64) -> Result<Decision, Awaited> {
    let mut absent = Vec::new();
    let mut from_leader = None;
    let mut has_data = past != Past::Unknown;
    for (name, response) in responses {
        let response = match response {
            Ok(response) => response,
            Err(_) if Bug::FoundedWithoutAllMembers.is_planted() => continue,
            Err(error) => {
                absent.push(Absent {
                    who: format!("{name} does not answer"),
                    why: Some(error.to_string()),
                });
                continue;
            }
        };
        let pb::JoinResponse { member_id, reason, .. } = response.clone();
        match response.outcome() {
            Outcome::Joined => {
                let pb::JoinResponse { cluster_id, first_machine, .. } = response.clone();
                return Ok(Decision::Joined(Joined { cluster_id, member_id, first_machine }));
            }
            Outcome::NotAMember if past.has_files() => {
                return Ok(Decision::Refused(Refused::NotAMember));
            }
            Outcome::NotAMember => {
                from_leader.get_or_insert_with(|| "the leader has yet to add this name".to_owned());
            }
            Outcome::StillAnswers if past.has_files() => {
                return Ok(Decision::Refused(Refused::StillAnswers(member_id)));
            }
            // Its predecessor may be about to stop.
            Outcome::StillAnswers => {
                from_leader = Some(Refused::StillAnswers(member_id).to_string())
            }
            Outcome::NotNow | Outcome::AskLeader => from_leader = Some(reason),
            Outcome::NoData if response.cluster_id == cluster_id => {}
            Outcome::NoData => absent.push(Absent {
                who: format!(
                    "{name} has no data, and another --initial-cluster or --initial-cluster-token"
                ),
                why: None,
            }),
            Outcome::NoLeader => {
                has_data = true;
                let reason = if reason.is_empty() { "it has data".to_owned() } else { reason };
                absent.push(Absent { who: format!("{name} has no leader"), why: Some(reason) });
            }
        }
    }
    if let Some(reason) = from_leader {
        return Err(Awaited {
            summary: format!("waiting to join: {reason}"),
            absent: Vec::new(),
            advice: "",
        });
    }
    let is_pending = responses.values().any(|it| matches!(it, Err(Silence::Pending)));
    if past == Past::RemovedByForce && !is_pending {
        return Ok(Decision::Refused(Refused::ForcedClusterIsDown));
    }
    let (summary, advice) = match (has_data, absent.is_empty()) {
        (false, true) => return Ok(Decision::Found),
        (false, false) => ("waiting for the initial members:", FOUNDING_ADVICE),
        (true, true) => ("waiting to join: no other initial member has data", NO_DATA_ADVICE),
        (true, false) => ("no quorum: waiting to join, but", QUORUM_ADVICE),
    };
    Err(Awaited { summary: summary.to_owned(), absent, advice })
}

/// Gives every other applicant the same response.
struct Waiting(pb::JoinResponse);

#[tonic::async_trait]
impl auto_join_server::AutoJoin for Waiting {
    async fn join(
        &self,
        _: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        Ok(Response::new(self.0.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: u64 = 7;

    fn decided(past: Past, outcomes: [Option<Outcome>; 2]) -> Result<Decision, String> {
        let response = |outcome: Option<Outcome>| {
            let outcome = outcome.ok_or(PeerError::from(Status::unavailable("refused")))?.into();
            Ok(pb::JoinResponse { outcome, cluster_id: CLUSTER, ..Default::default() })
        };
        decide(&["b", "c"].into_iter().zip(outcomes.map(response)).collect(), past, CLUSTER)
            .map_err(|awaited| awaited.to_string())
    }

    #[test]
    fn cluster_is_founded_only_if_all_answer_and_none_has_had_data() {
        let empty = Some(Outcome::NoData);
        assert_eq!(decided(Past::Unknown, [empty, empty]), Ok(Decision::Found));
        for (past, other, expected) in [
            (Past::Unknown, None, "c does not answer (refused). A new cluster"),
            (Past::Unknown, Some(Outcome::NoLeader), "--force-new-cluster"),
            (Past::Unknown, Some(Outcome::NotNow), "waiting to join"),
            (Past::SetAside, empty, "no other initial member has data"),
            (Past::Member, empty, "no other initial member has data"),
        ] {
            let awaited = decided(past, [empty, other]).unwrap_err();
            assert!(awaited.contains(expected), "{awaited}");
        }
        let other = pb::JoinResponse { outcome: Outcome::NoData.into(), ..Default::default() };
        let awaited =
            decide(&[("b", Ok(other))].into(), Past::Unknown, CLUSTER).unwrap_err().to_string();
        assert!(awaited.contains("another --initial-cluster"), "{awaited}");
    }

    #[test]
    fn name_is_new_only_if_no_other_leader_may_know_it() {
        let of =
            |outcome: Outcome| pb::JoinResponse { outcome: outcome.into(), ..Default::default() };
        let beside =
            |other| name_is_unknown(&[("b", Ok(of(Outcome::NotAMember))), ("c", other)].into());
        assert!(beside(Err(Silence::LacksAutoJoin)) && beside(Ok(of(Outcome::NoLeader))));
        assert!(!beside(Err(Silence::Pending)) && !beside(Ok(of(Outcome::NotNow))));
    }

    #[test]
    fn member_with_intact_data_waits_only_for_a_leader() {
        let decided = |outcomes| decided(Past::RemovedByForce, outcomes);
        let gives_up = Ok(Decision::Refused(Refused::ForcedClusterIsDown));
        assert_eq!(decided([None, Some(Outcome::NoLeader)]), gives_up);
        assert_eq!(decided([Some(Outcome::NoData); 2]), gives_up);
        assert!(decided([None, Some(Outcome::NotNow)]).is_err());
        assert!(decide(&[("b", Err(Silence::Pending))].into(), Past::RemovedByForce, 0).is_err());
    }

    #[test]
    fn only_a_former_member_gives_up_when_its_name_is_taken() {
        let taken = [None, Some(Outcome::StillAnswers)];
        assert_eq!(decided(Past::Member, taken), Ok(Decision::Refused(Refused::StillAnswers(0))));
        assert!(decided(Past::Unknown, taken).unwrap_err().contains("still answers"));
    }
}
