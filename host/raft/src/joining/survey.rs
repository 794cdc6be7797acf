//! The requests of a member that has not started Raft.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_config::Url;
use proto::instar::peer as pb;
use proto::instar::peer::auto_join_client::AutoJoinClient;
use proto::instar::peer::join_response::Outcome;
use proto::instar::peer::peer_client::PeerClient;
use tonic::transport::Channel;

use crate::limits;
use crate::transport::connector::PeerConnector;
use crate::transport::error::PeerError;

/// What is known about the member at an address.
#[derive(Debug, Clone)]
pub enum Answer {
    /// The first request is in flight.
    Pending,
    /// With the error.
    Silent(String),
    /// It accepts connections, but requests fail with this error.
    Garbled(String),
    /// It answers, but not this protocol: it runs etcd or an earlier release, or takes over from etcd.
    Incompatible,
    /// It is the member that asks.
    Itself,
    /// It has never had data, and is ready to found this cluster.
    Empty {
        cluster_id: u64,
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
    /// Where its leader answers. If this is set, `cluster` is the leader's own response.
    pub leader_urls: Option<Vec<Url>>,
}

pub struct Survey {
    pub connector: Arc<PeerConnector>,
    /// Describes this member. Its incarnation also identifies its own responder.
    pub request: pb::JoinRequest,
    pub needs_machine: bool,
    pub timeout: Duration,
}

impl Survey {
    /// Asks the member at these URLs, and then its leader.
    pub async fn ask(&self, urls: &[Url]) -> Answer {
        let cluster = match self.members(urls).await {
            Ok(cluster) if !cluster.members.is_empty() => cluster,
            Err(error) if error.was_never_sent() || matches!(error, PeerError::TimedOut(_)) => {
                return Answer::Silent(error.to_string());
            }
            Ok(_) | Err(_) => return self.ask_about_data(urls).await,
        };
        let running = if cluster.leader_id != 0 && cluster.leader_id == cluster.member_id {
            Running { cluster, leader_urls: Some(urls.to_vec()) }
        } else {
            self.ask_leader(&cluster).await.unwrap_or(Running { cluster, leader_urls: None })
        };
        Answer::Running(Arc::new(running))
    }

    async fn ask_leader(&self, follower: &pb::MembersResponse) -> Option<Running> {
        let leader = follower.members.iter().find(|member| member.id == follower.leader_id)?;
        let urls = Vec::from_iter(leader.peer_urls.iter().filter_map(|url| Url::parse(url).ok()));
        let cluster = self.members(&urls).await.ok()?;
        // The membership of a forced copy still has the address of its original.
        let is_same = cluster.cluster_id == follower.cluster_id
            && cluster.history.zip(follower.history).is_none_or(|(one, other)| one == other);
        let leads = cluster.leader_id == leader.id && [0, leader.id].contains(&cluster.member_id);
        if is_same && leads { Some(Running { cluster, leader_urls: Some(urls) }) } else { None }
    }

    /// Only a request to join gets this answer from earlier releases. Without the token, no leader
    /// acts on it.
    async fn ask_about_data(&self, urls: &[Url]) -> Answer {
        let request = pb::JoinRequest {
            token: format!("not {}", self.request.token),
            ..self.request.clone()
        };
        let response = match self.join(urls, request, self.timeout).await {
            Ok(response) => response,
            Err(PeerError::Status(status)) if status.code() == tonic::Code::Unimplemented => {
                return Answer::Incompatible;
            }
            Err(error) => return Answer::Garbled(error.to_string()),
        };
        match response.outcome() {
            _ if Some(&response.responder) == self.incarnation() => Answer::Itself,
            Outcome::NoData => Answer::Empty { cluster_id: response.cluster_id },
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
        timeout: Duration,
    ) -> Result<pb::JoinResponse, PeerError> {
        let request = pb::JoinRequest {
            expected_member_id: Some(member_id),
            only_replaces: member_id != 0 || self.request.is_replica,
            ..self.request.clone()
        };
        self.join(leader_urls, request, timeout).await
    }

    fn incarnation(&self) -> Option<&Bytes> {
        self.request.member.as_ref().map(|member| &member.data_incarnation)
    }

    async fn members(&self, urls: &[Url]) -> Result<pb::MembersResponse, PeerError> {
        let request = pb::MembersRequest { omits_machine: !self.needs_machine };
        within(self.timeout, members(channel(urls, &self.connector), request)).await
    }

    async fn join(
        &self,
        urls: &[Url],
        request: pb::JoinRequest,
        timeout: Duration,
    ) -> Result<pb::JoinResponse, PeerError> {
        let mut client = AutoJoinClient::new(channel(urls, &self.connector))
            .max_decoding_message_size(limits::PEER_MESSAGE_BYTES);
        within(timeout, async { Ok(client.join(request).await?.into_inner()) }).await
    }
}

async fn within<T>(
    timeout: Duration,
    request: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    tokio::time::timeout(timeout, request).await.unwrap_or(Err(PeerError::TimedOut(timeout)))
}

fn channel(urls: &[Url], connector: &Arc<PeerConnector>) -> Channel {
    connector.channel(urls.to_vec(), |endpoint| endpoint)
}

async fn members(
    channel: Channel,
    request: pb::MembersRequest,
) -> Result<pb::MembersResponse, PeerError> {
    let mut client = PeerClient::new(channel).max_decoding_message_size(limits::PEER_MESSAGE_BYTES);
    Ok(client.members(request).await?.into_inner())
}

/// Why a peer did not return its member list.
#[derive(Debug, thiserror::Error)]
#[error("{0}: {1}")]
pub struct FetchError(Url, PeerError);

pub async fn fetch_members(
    url: &Url,
    connector: &Arc<PeerConnector>,
) -> Result<pb::MembersResponse, FetchError> {
    let channel = channel(std::slice::from_ref(url), connector);
    let response = members(channel, pb::MembersRequest::default()).await;
    response.map_err(|error| FetchError(url.clone(), error))
}
