//! The requests with which a member that has not started Raft asks its peers about the cluster, and asks to
//! join.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_config::{Url, release};
use proto::instar::peer as pb;
use proto::instar::peer::auto_join_client::AutoJoinClient;
use proto::instar::peer::join_response::Outcome;

use crate::limits;
use crate::transport::channel::Channel;
use crate::transport::client::describe;
use crate::transport::connector::PeerConnector;
use crate::transport::error::{DialError, PeerError, with_timeout};

/// The round trips that a join may take: the leader confirms its quorum, probes the old member, and connects
/// to the new one.
const JOIN_ROUND_TRIPS: u32 = 6;

/// What is known about the member at an address.
#[derive(Debug, Clone)]
pub enum Answer {
    /// The first request is in flight.
    Pending,
    /// The peer cannot be reached. Holds the error.
    Silent(String),
    /// It accepts connections, but requests fail with this error.
    Garbled(String),
    /// It answers, but not this protocol: it runs etcd or a release that is too old, or takes over from etcd.
    Incompatible,
    /// The address leads to this member itself.
    Itself,
    /// It has never had data, and is ready to found this cluster.
    Empty {
        cluster_id: u64,
        member_id: u64,
    },
    /// It cannot say yet, for this reason.
    Undecided(String),
    /// It knows of data, but of no members.
    Waiting(String),
    /// It is about to start with `--force-new-cluster`.
    Forcing,
    Running(Arc<Running>),
}

/// A cluster, as a running member knows it.
#[derive(Debug)]
pub struct Running {
    pub cluster: pb::MembersResponse,
    /// The member at the address that was asked.
    pub responder_id: u64,
    /// Where its leader answers. If this is set, `cluster` is the leader's own response.
    pub leader_urls: Option<Vec<Url>>,
}

impl Running {
    /// Whether this member may be the one that has responded. A stale name can lead to any other.
    pub fn may_be_from(&self, member_id: u64) -> bool {
        self.responder_id == member_id
    }
}

pub struct Survey {
    pub connector: Arc<PeerConnector>,
    /// Describes this member. Its incarnation also identifies its own responder.
    pub request: pb::JoinRequest,
    pub needs_machine: bool,
}

impl Survey {
    /// Asks the member at these URLs, and then its leader.
    pub async fn ask(&self, urls: &[Url]) -> Answer {
        let channel = match self.connector.channel(urls).await {
            Ok(channel) => channel,
            Err(error @ (DialError::Http1 | DialError::Status(_))) => {
                return Answer::Garbled(error.to_string());
            }
            Err(error) => return Answer::Silent(error.to_string()),
        };
        let cluster = match self.members(channel.clone()).await {
            Ok(cluster) if !cluster.members.is_empty() => cluster,
            Err(error @ PeerError::TimedOut(_)) => return Answer::Silent(error.to_string()),
            Ok(_) | Err(_) => return self.ask_about_data(channel).await,
        };
        let mut running = Running { responder_id: cluster.member_id, cluster, leader_urls: None };
        if running.responder_id != 0 && running.cluster.leader_id == running.responder_id {
            running.leader_urls = Some(urls.to_vec());
        } else if let Some(of_leader) = self.ask_leader(&running.cluster).await {
            running = of_leader;
        }
        Answer::Running(Arc::new(running))
    }

    /// Whether the member that `request` describes answers at these URLs.
    pub(super) async fn finds_itself(&self, urls: &[Url]) -> bool {
        match self.connector.channel(urls).await {
            Ok(channel) => matches!(self.ask_about_data(channel).await, Answer::Itself),
            Err(_) => false,
        }
    }

    async fn ask_leader(&self, follower: &pb::MembersResponse) -> Option<Running> {
        let leader = follower.members.iter().find(|member| member.id == follower.leader_id)?;
        let urls = Url::parse_valid(&leader.peer_urls);
        let cluster = self.members(self.connector.channel(&urls).await.ok()?).await.ok()?;
        // The membership of a forced copy still has the address of its original.
        let is_same = cluster.cluster_id == follower.cluster_id
            && cluster.history.zip(follower.history).is_none_or(|(one, other)| one == other);
        let leads = cluster.leader_id == leader.id && cluster.member_id == leader.id;
        let running =
            Running { cluster, responder_id: follower.member_id, leader_urls: Some(urls) };
        if is_same && leads { Some(running) } else { None }
    }

    /// Asks whether the peer has data. Only the response to a request to join says that, so this sends
    /// one with a wrong token, on which no leader acts.
    async fn ask_about_data(&self, channel: Channel) -> Answer {
        let request = pb::JoinRequest {
            token: format!("not {}", self.request.token),
            expected_member_id: None,
            ..self.request.clone()
        };
        let response = match join(channel, request, self.connector.round_trip_timeout()).await {
            Ok(response) => response,
            Err(PeerError::Status(status)) if status.code() == tonic::Code::Unimplemented => {
                return Answer::Incompatible;
            }
            Err(error) => return Answer::Garbled(error.to_string()),
        };
        match response.outcome() {
            _ if Some(&response.responder) == self.incarnation() => Answer::Itself,
            Outcome::NoData => {
                Answer::Empty { cluster_id: response.cluster_id, member_id: response.member_id }
            }
            Outcome::Forcing => Answer::Forcing,
            Outcome::NoLeader if response.reason.is_empty() => {
                Answer::Waiting("it has data".to_owned())
            }
            Outcome::NoLeader => Answer::Waiting(response.reason),
            Outcome::NotNow if !response.responder.is_empty() => Answer::Undecided(response.reason),
            _ => Answer::Waiting("it is starting".to_owned()),
        }
    }

    /// Asks the leader for the place of this member, or with 0 for a new one.
    pub async fn ask_to_join(
        &self,
        leader_urls: &[Url],
        member_id: u64,
    ) -> Result<pb::JoinResponse, PeerError> {
        let request = pb::JoinRequest {
            expected_member_id: Some(member_id),
            only_replaces: member_id != 0 || self.request.is_replica,
            ..self.request.clone()
        };
        let timeout =
            self.connector.round_trip_timeout() * JOIN_ROUND_TRIPS + limits::PEER_LOOKUP_ALLOWANCE;
        join(self.connector.channel(leader_urls).await?, request, timeout).await
    }

    fn incarnation(&self) -> Option<&Bytes> {
        self.request.member.as_ref().map(|member| &member.data_incarnation)
    }

    async fn members(&self, channel: Channel) -> Result<pb::MembersResponse, PeerError> {
        let response = members(channel, pb::MembersRequest { omits_machine: !self.needs_machine });
        // No timeout suits every link for a response of this size. Pings detect a dead peer.
        if self.needs_machine {
            return response.await;
        }
        with_timeout(self.connector.round_trip_timeout(), response).await
    }
}

async fn join(
    channel: Channel,
    request: pb::JoinRequest,
    timeout: Duration,
) -> Result<pb::JoinResponse, PeerError> {
    let mut client =
        AutoJoinClient::new(channel).max_decoding_message_size(limits::PEER_MESSAGE_BYTES);
    with_timeout(timeout, async { Ok(client.join(request).await?.into_inner()) }).await
}

async fn members(
    channel: Channel,
    request: pb::MembersRequest,
) -> Result<pb::MembersResponse, PeerError> {
    Ok(channel.peer_client().members(request).await?.into_inner())
}

/// Whether the member that `identity` addresses says that it runs a release which is too old. A member
/// that does not respond in time says nothing.
pub async fn is_too_old(
    connector: &Arc<PeerConnector>,
    urls: &[Url],
    identity: pb::Identity,
) -> bool {
    let described = with_timeout(connector.round_trip_timeout(), async {
        describe(connector.channel(urls).await?.peer_client(), identity).await
    });
    described.await.is_ok_and(|it| release::is_too_old(&it.version))
}

/// Why a peer did not return its member list.
#[derive(Debug, thiserror::Error)]
#[error("{0}: {1}")]
pub struct FetchError(Url, PeerError);

pub async fn fetch_members(
    url: &Url,
    connector: &Arc<PeerConnector>,
) -> Result<pb::MembersResponse, FetchError> {
    let response = async {
        let channel = connector.channel(std::slice::from_ref(url)).await?;
        members(channel, pb::MembersRequest::default()).await
    };
    response.await.map_err(|error| FetchError(url.clone(), error))
}

#[cfg(test)]
mod tests {
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use hyper_util::server::conn::auto;
    use hyper_util::service::TowerToHyperService;
    use tokio::net::TcpListener;
    use tonic::service::Routes;

    use super::*;

    /// A member that is taking over from etcd responds like this.
    #[tokio::test]
    async fn member_without_the_peer_service_is_not_too_old() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = [Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap()];
        let connector = PeerConnector::new(&Default::default(), None, Duration::from_secs(30));
        let connector = Arc::new(connector.unwrap());
        let serve = async {
            let socket = TokioIo::new(listener.accept().await.unwrap().0);
            let service = TowerToHyperService::new(Routes::default());
            let server = auto::Builder::new(TokioExecutor::new());
            server.serve_connection(socket, service).await.unwrap();
            std::future::pending().await
        };
        tokio::select! {
            is_too_old = is_too_old(&connector, &urls, pb::Identity::default()) => assert!(!is_too_old),
            () = serve => {}
        }
    }
}
