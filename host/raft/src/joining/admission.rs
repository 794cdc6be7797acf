//! A running member's responses to members that ask to join.

use std::sync::Arc;

use instar_config::{AutoJoin, Url};
use instar_env::{Bug, RarePath};
use instar_storage::Views;
use proto::instar::peer as pb;
use proto::instar::peer::auto_join_server::{self, AutoJoinServer};
use proto::instar::peer::join_response::Outcome;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::place::{self, Place};
use super::survey::Survey;
use crate::limits;
use crate::log::store::LogStore;
use crate::peer_service::PeerHandler;
use crate::read::leader_client::LeaderClient;
use crate::reconfigure::changer::{Attempt, MembershipChanger};
use crate::transport::client::Peers;
use crate::types::{self, MemberAttributes};

const ONLY_REPLACES: &str = "the leader runs with --auto-join-replace-only, and does not know this \
    member's name; if this is the right cluster, run `instarctl member add`";

const NEEDS_CREDENTIALS: &str = "authentication is on, and the leader does not verify peer \
    certificates; add this member with `instarctl member add`, after `instarctl member remove` if it \
    replaces one, or give all members https peer URLs and --peer-trusted-ca-file";

pub struct Admission {
    /// The settings of `--auto-join`. `None` without that flag: this member then admits only members that an
    /// operator has added.
    pub settings: Option<AutoJoin>,
    pub leader: LeaderClient,
    pub changer: Arc<MembershipChanger>,
    pub handler: Arc<dyn PeerHandler>,
    pub log: LogStore,
    pub views: Views,
}

/// Why the leader does not admit a member.
enum Refusal {
    NotNow(String),
    StillAnswers(u64),
    NotAMember,
}

impl<T: ToString> From<T> for Refusal {
    fn from(reason: T) -> Self {
        Self::NotNow(reason.to_string())
    }
}

impl Admission {
    pub fn into_routes(self) -> Routes {
        let server = AutoJoinServer::new(self);
        Routes::new(server.max_encoding_message_size(limits::PEER_MESSAGE_BYTES))
    }

    fn peers(&self) -> &Peers {
        self.leader.peers()
    }

    /// Whether this member has founded a cluster that has not even had an election.
    fn has_no_data(&self) -> bool {
        self.log.vote().is_none_or(|vote| vote.leader_id.term == 0)
            && self.log.last_log_id().is_some_and(|last| last.index == 0)
            && self.views.latest().applied_state().applied.is_none()
    }

    fn response_of_follower(&self) -> pb::JoinResponse {
        let status = self.peers().status();
        let membership = status.members.latest();
        let leader_id = status.leader.id_within(self.peers().election_timeout() * 2);
        match leader_id.and_then(|id| membership.get_node(&id)) {
            Some(leader) => pb::JoinResponse {
                leader_urls: leader.attributes().peer_urls.clone(),
                ..self.response(Outcome::AskLeader)
            },
            None if self.has_no_data() => self.response(Outcome::NoData),
            None => self.response(Outcome::NoLeader),
        }
    }

    fn response(&self, outcome: Outcome) -> pb::JoinResponse {
        let cluster_id = self.peers().cluster_id();
        let member_id = self.peers().own_id();
        pb::JoinResponse {
            outcome: outcome.into(),
            cluster_id,
            member_id,
            ..pb::JoinResponse::default()
        }
    }

    async fn admit(
        &self,
        request: &pb::JoinRequest,
        joiner: &MemberAttributes,
    ) -> Result<pb::JoinResponse, Refusal> {
        let settings = match &self.settings {
            None => Err("the leader runs without --auto-join"),
            Some(settings) if settings.token == request.token => Ok(settings),
            Some(_) => Err("the leader has another --initial-cluster-token"),
        };
        // A survey sends a wrong token on purpose, and expects no place.
        if request.expected_member_id.is_none() {
            settings?;
        }
        let cluster = self.handler.join_requirements()?;
        if !cluster.environment.is_empty() && !joiner.environments.contains(&cluster.environment) {
            let environment = cluster.environment;
            return Err(format!(
                "the cluster runs in {environment}; start this member with the release that the \
                 leader runs"
            )
            .into());
        }
        if !cluster.architecture.is_empty() && cluster.architecture != request.architecture {
            let remedy = "until all members are upgraded";
            return Err(format!("the cluster needs {} CPUs {remedy}", cluster.architecture).into());
        }
        let member_id = self.give_place(settings, request, joiner).await?;
        let first_machine = cluster.first_machine;
        let reason = settings.err().unwrap_or_default().to_owned();
        Ok(pb::JoinResponse { member_id, first_machine, reason, ..self.response(Outcome::Joined) })
    }

    /// Returns the member's ID. Without `settings`, it gets only a place that an operator has added.
    async fn give_place(
        &self,
        settings: Result<&AutoJoin, &'static str>,
        request: &pb::JoinRequest,
        joiner: &MemberAttributes,
    ) -> Result<u64, Refusal> {
        // A change without a quorum would stay in the log, and could take effect much later.
        let confirmed = self.leader.leadership_check().confirm().await;
        let status = self.peers().status();
        status.indices.wait_applied(confirmed.ok_or("the leader has no quorum")?.index).await;
        let applied = status.members.applied();
        let place = place::find(applied.stored.membership(), joiner)?;
        let known = applied.stored.get_node(&place.member_id());
        let urls = known.map_or(&[][..], |member| &member.attributes().peer_urls);
        let is_unverified = !settings.is_ok_and(|settings| settings.verifies_peers)
            && self.handler.is_authentication_on()?;
        // An operator has chosen the URLs of a member that has never run, and the data goes only there.
        let is_awaited = known
            .is_some_and(|member| member.attributes().data_incarnation.is_empty())
            && joiner.peer_urls.iter().all(|url| urls.contains(url));
        match place {
            Place::Joined(id) => return Ok(id),
            _ if request.expected_member_id.is_some_and(|id| id != place.member_id()) => {
                return Err("the membership has changed".into());
            }
            Place::New if request.only_replaces && !request.is_replica => {
                return Err(Refusal::NotAMember);
            }
            Place::New if settings?.only_replaces => return Err(ONLY_REPLACES.into()),
            Place::Replaces(id) | Place::Added(id) if self.answers(id).await => {
                return Err(Refusal::StillAnswers(id));
            }
            _ if is_unverified && !is_awaited => return Err(NEEDS_CREDENTIALS.into()),
            Place::Added(_) if urls.iter().any(|url| joiner.peer_urls.contains(url)) => {}
            Place::Replaces(id) | Place::Added(id) => {
                self.check_address(settings?, request, id, urls).await?;
            }
            Place::New => {}
        }
        if !self.changer.can_commit() {
            return Err("too few voters store the leader's entries; run `instarctl doctor`".into());
        }
        let new_id = rand::random_range(1..=u64::MAX);
        let attempt = self.changer.change_with(|current| {
            // Another change may have come first.
            if place::find(current.membership(), joiner) != Ok(place) {
                return None;
            }
            place::changes(current.membership(), joiner, place, new_id)
        });
        let Attempt::Changed(_) = attempt.await else {
            return Err("another membership change is in progress".into());
        };
        let id = if let Place::Added(id) = place { id } else { new_id };
        log_admission(&joiner.name, place, id);
        Ok(id)
    }

    /// Checks that the joiner may replace the member at `urls`. If the joiner itself responds at those URLs,
    /// the old member is gone. A joiner at another address may just have a copy of the configuration of a
    /// member that is restarting, so it must wait.
    async fn check_address(
        &self,
        settings: &AutoJoin,
        request: &pb::JoinRequest,
        member_id: u64,
        urls: &[String],
    ) -> Result<(), Refusal> {
        let mut claimed = request.member.iter().flat_map(|joiner| &joiner.peer_urls);
        let claims_same_urls = claimed.all(|url| urls.contains(url));
        let connector = self.peers().connector().clone();
        let survey = Survey { connector, request: request.clone(), needs_machine: false };
        if Bug::LiveMemberReplaced.is_planted()
            || survey.finds_itself(&Url::parse_valid(urls)).await
        {
            return Ok(());
        }
        let urls = urls.join(",");
        let remedy = "If that member is gone for good, run `instarctl member update` to change its \
            peer URLs to those of this member";
        Err(Refusal::NotNow(match settings.new_address_delay {
            _ if claims_same_urls => format!(
                "the leader does not reach this member at {urls}; check that this host has that address"
            ),
            Some(delay) if self.peers().state(member_id).absence() >= Some(delay) => return Ok(()),
            Some(delay) => format!(
                "member {member_id:x} at {urls} has this member's name, and is replaced from another \
                 address only once it has been absent for {delay:?}. {remedy}"
            ),
            None => format!(
                "member {member_id:x} at {urls} has this member's name, and the leader runs with \
                 --auto-join-new-address-delay=never. {remedy}"
            ),
        }))
    }

    async fn answers(&self, id: u64) -> bool {
        let peers = self.peers();
        if id == peers.own_id() {
            return true;
        }
        !Bug::LiveMemberReplaced.is_planted()
            && peers.ping(id, peers.timeout_for(id, peers.election_timeout() * 2)).await.is_ok()
    }
}

fn log_admission(name: &str, place: Place, id: u64) {
    let member = format!("{id:x}");
    if let Place::Replaces(old_id) = place {
        RarePath::MemberReplaced.reached();
        let old = format!("{old_id:x}");
        tracing::warn!(name, old, member, "replaced a member that has lost its data");
    } else {
        tracing::info!(name, member, "admitted a new member");
    }
}

/// The attributes that a joining member may choose. Its role counts only for a new place.
fn joiner(request: &pb::JoinRequest) -> Result<MemberAttributes, Status> {
    let (_, member) = types::member_from_pb(request.member.clone().unwrap_or_default());
    let MemberAttributes { name, peer_urls, data_incarnation, environments, .. } =
        member.attributes().clone();
    let has_urls = !peer_urls.is_empty() && peer_urls.iter().all(|url| Url::parse(url).is_ok());
    if name.is_empty() || data_incarnation.is_empty() || !has_urls {
        return Err(Status::invalid_argument(
            "a member needs a name, an incarnation and peer URLs",
        ));
    }
    let role = MemberAttributes {
        is_learner: request.is_replica,
        is_replica: request.is_replica,
        ..MemberAttributes::default()
    };
    Ok(MemberAttributes { name, peer_urls, data_incarnation, environments, ..role })
}

#[tonic::async_trait]
impl auto_join_server::AutoJoin for Admission {
    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        let request = request.into_inner();
        let joiner = joiner(&request)?;
        if !self.leader.raft().is_leader() {
            return Ok(Response::new(self.response_of_follower()));
        }
        Ok(Response::new(match self.admit(&request, &joiner).await {
            Ok(joined) => joined,
            Err(Refusal::NotNow(reason)) => {
                pb::JoinResponse { reason, ..self.response(Outcome::NotNow) }
            }
            Err(Refusal::StillAnswers(member_id)) => {
                pb::JoinResponse { member_id, ..self.response(Outcome::StillAnswers) }
            }
            Err(Refusal::NotAMember) => self.response(Outcome::NotAMember),
        }))
    }
}
