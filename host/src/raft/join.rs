//! Queries to running members before a member's first start.
//!
//! Nothing has been written at that point, so any problem aborts the start with an error. The error
//! messages begin with etcd's wording.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use instar_config::{InitialCluster, Unsupported, Url, limits};
use instar_env::Runtime;
use instar_storage::{DataDir, DataDirError, Identity};
use proto::instar::log::Member;
use proto::instar::peer as pb;
use proto::instar::peer::peer_client::PeerClient;
use thiserror::Error;

use super::transport::connector::PeerConnector;
use super::transport::error::PeerError;

/// The timeout for fetching the member list of a running cluster. Matches etcd.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for checking whether a supposedly new member was started before. It is short because
/// no peer responds while a cluster bootstraps, and `raft::eviction` catches missed
/// cases later.
const BOOTSTRAP_CHECK_TIMEOUT: Duration = Duration::from_millis(300);

/// How long to retry a mismatch: the first peer to respond may not have applied this member's
/// addition yet.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Why a member cannot join a running cluster.
#[derive(Debug, Error)]
pub enum JoinError {
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from \
         the given URLs ({urls}: {reason}); --initial-cluster must list running members"
    )]
    Unreachable { urls: String, reason: String },
    #[error(
        "error validating peerURLs {running}: member count is unequal; --initial-cluster must \
         list all members of the cluster, including this one; add it first (etcdctl member add)"
    )]
    Count { running: String },
    #[error(
        "error validating peerURLs {running}: PeerURLs: no match found for existing member \
         ({id:x}, {urls}); --initial-cluster must list all members of the cluster with their \
         peer URLs"
    )]
    NoMatch { running: String, id: u64, urls: String },
    #[error(
        "too many learner members in cluster: it has {learners}, but --max-learners is {max}; \
         use the same value as the other members"
    )]
    TooManyLearners { learners: usize, max: u32 },
    #[error(
        "member {0:x} has already been bootstrapped, and its data is not in this data directory; remove it from the \
         cluster and add it as a new member"
    )]
    Bootstrapped(u64),
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    #[error("cannot query the running cluster: {0}")]
    System(#[from] std::io::Error),
}

/// The identity that a joining member takes on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    pub cluster_id: u64,
    pub member_id: u64,
    /// The state machine component that the cluster's log starts with. Empty if the peer does not
    /// know it.
    pub first_machine: Bytes,
}

impl Joined {
    /// Creates the member's data directory. `built_in` stands in for an unknown first state machine.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn create_directory(
        &self,
        path: &Path,
        incarnation: [u8; 16],
        built_in: &[u8],
    ) -> Result<DataDir, DataDirError> {
        let identity =
            Identity { cluster_id: self.cluster_id, member_id: self.member_id, incarnation };
        let machine = if self.first_machine.is_empty() { built_in } else { &self.first_machine };
        DataDir::begin(path, identity, machine)
    }
}

/// Finds the member called `name` in the flags among the members of the running cluster.
///
/// # Errors
/// No peer responds, or the cluster does not match the flags.
pub fn join(
    flags: &InitialCluster,
    name: &str,
    max_learners: u32,
    connector: &Arc<PeerConnector>,
) -> Result<Joined, JoinError> {
    Runtime::new()?.block_on(async {
        let retry_until = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            let running = query_peers(flags, name, connector, JOIN_TIMEOUT).await?;
            match find(flags, name, max_learners, &running) {
                // A peer that lags may still list a removed member that had this URL.
                Err(
                    JoinError::Count { .. }
                    | JoinError::NoMatch { .. }
                    | JoinError::Bootstrapped(_),
                ) if Instant::now() < retry_until => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                found => return found,
            }
        }
    })
}

/// Fails if a member that is about to bootstrap a new cluster was started before, which means that
/// it has lost its data and its votes. Succeeds if no peer responds, as during a real bootstrap.
pub fn check_not_bootstrapped(
    flags: &InitialCluster,
    name: &str,
    connector: &Arc<PeerConnector>,
) -> Result<(), JoinError> {
    if flags.members.iter().all(|member| member.name == name) {
        return Ok(());
    }
    let Some(own) = flags.member(name) else { return Ok(()) };
    let Ok(running) =
        Runtime::new()?.block_on(query_peers(flags, name, connector, BOOTSTRAP_CHECK_TIMEOUT))
    else {
        return Ok(());
    };
    let known = running.members.iter().find(|member| member.id == own.id);
    match known {
        Some(member) if running.cluster_id == flags.cluster_id && has_data(member) => {
            Err(JoinError::Bootstrapped(own.id))
        }
        _ => Ok(()),
    }
}

/// Queries all other members in parallel, and returns the first non-empty member list.
async fn query_peers(
    flags: &InitialCluster,
    name: &str,
    connector: &Arc<PeerConnector>,
    timeout: Duration,
) -> Result<pb::MembersResponse, JoinError> {
    let others = flags.members.iter().filter(|member| member.name != name);
    let urls: Vec<&Url> = others.flat_map(|member| &member.peer_urls).collect();
    let mut responses: FuturesUnordered<_> = urls
        .iter()
        .map(|url| tokio::time::timeout(timeout, fetch_members(url, connector)))
        .collect();
    let mut reason = "no peer responded".to_owned();
    while let Some(response) = responses.next().await {
        match response {
            Ok(Ok(response)) if !response.members.is_empty() => return Ok(response),
            Ok(Ok(_)) => reason = "the peer has no members yet".to_owned(),
            Ok(Err(error)) => reason = error.to_string(),
            Err(_) => {}
        }
    }
    let urls = urls.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    Err(JoinError::Unreachable { urls, reason })
}

/// Why a peer did not return its member list.
#[derive(Debug, Error)]
#[error("{0}: {1}")]
pub(super) struct FetchError(Url, PeerError);

pub(super) async fn fetch_members(
    url: &Url,
    connector: &Arc<PeerConnector>,
) -> Result<pb::MembersResponse, FetchError> {
    let channel = connector.channel(vec![url.clone()], |endpoint| endpoint);
    let mut client = PeerClient::new(channel).max_decoding_message_size(limits::PEER_MESSAGE_BYTES);
    let response = client.members(pb::MembersRequest {}).await;
    response.map(tonic::Response::into_inner).map_err(|error| FetchError(url.clone(), error.into()))
}

fn has_data(member: &Member) -> bool {
    !member.data_incarnation.is_empty()
}

/// Matches the members in the flags with those of the cluster by peer URL. Only this member is
/// identified by name.
fn find(
    flags: &InitialCluster,
    name: &str,
    max_learners: u32,
    running: &pb::MembersResponse,
) -> Result<Joined, JoinError> {
    let listed = || {
        let each = running.members.iter().map(|member| {
            format!("{:x} {} {}", member.id, member.name, member.peer_urls.join(","))
        });
        format!("[{}]", each.collect::<Vec<_>>().join("; "))
    };
    let flag_of = |member: &Member| {
        let flag = |same| {
            flags.members.iter().find(|flag| has_urls(&flag.peer_urls, &member.peer_urls, same))
        };
        // As in etcd, host names are resolved, but only if no URL is equal as text.
        flag(Url::same_place).or_else(|| flag(Url::same_address))
    };
    // Replicas come and go, so the flags need not list them.
    let members = running.members.iter().map(|member| (member, flag_of(member)));
    let members: Vec<_> = members.filter(|(it, flag)| !it.is_replica || flag.is_some()).collect();
    if members.len() != flags.members.len() {
        return Err(JoinError::Count { running: listed() });
    }
    instar_config::check_support(&running.environment, &running.architecture)?;
    let mut own = None;
    for (member, flag) in members {
        match flag {
            Some(flag) if flag.name == name => own = Some(member),
            Some(_) => {}
            None => {
                let id = member.id;
                let urls = member.peer_urls.join(",");
                return Err(JoinError::NoMatch { running: listed(), id, urls });
            }
        }
    }
    let learners = running.members.iter().filter(|it| it.is_learner && !it.is_replica).count();
    if learners > max_learners as usize {
        return Err(JoinError::TooManyLearners { learners, max: max_learners });
    }
    match own {
        Some(member) if has_data(member) => Err(JoinError::Bootstrapped(member.id)),
        Some(member) => Ok(Joined {
            cluster_id: running.cluster_id,
            member_id: member.id,
            first_machine: running.first_machine.clone(),
        }),
        None => Err(JoinError::Count { running: listed() }),
    }
}

fn has_urls(flags: &[Url], urls: &[String], same: fn(&Url, &Url) -> bool) -> bool {
    let parsed: Vec<Url> = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    let covers = |some: &[Url], others: &[Url]| {
        some.iter().all(|url| others.iter().any(|other| same(url, other)))
    };
    parsed.len() == urls.len() && covers(flags, &parsed) && covers(&parsed, flags)
}

#[cfg(test)]
mod tests {
    use super::*;
    use instar_config::{ARCHITECTURE, Environment};

    fn member(id: u64, name: &str, url: &str, is_learner: bool, data: &'static [u8]) -> Member {
        Member {
            id,
            name: name.to_owned(),
            peer_urls: vec![url.to_owned()],
            is_learner,
            data_incarnation: data.into(),
            ..Member::default()
        }
    }

    fn running(last: Member) -> pb::MembersResponse {
        let members = vec![member(1, "a", "http://127.0.0.1:1", false, b"data of a"), last];
        let first_machine = Bytes::from_static(b"a component");
        let (environment, architecture) =
            (Environment::NEWEST.to_string(), ARCHITECTURE.to_owned());
        pb::MembersResponse {
            cluster_id: 77,
            members,
            first_machine,
            environment,
            architecture,
            ..pb::MembersResponse::default()
        }
    }

    #[test]
    fn other_replicas_need_not_be_listed_and_are_no_learners() {
        let replica = |id, url| Member { is_replica: true, ..member(id, "", url, true, b"") };
        let mut cluster = running(replica(9, "http://127.0.0.1:2"));
        cluster.members.push(replica(8, "http://127.0.0.1:3"));
        for more in ["", ",c=http://127.0.0.1:3"] {
            let flags = format!("a=http://127.0.0.1:1,b=http://127.0.0.1:2{more}");
            let flags = InitialCluster::parse(&flags, "token").unwrap();
            assert_eq!(find(&flags, "b", 0, &cluster).unwrap().member_id, 9);
        }
    }

    #[test]
    fn member_is_matched_by_peer_urls_and_adopts_the_cluster_ids() {
        let flags =
            InitialCluster::parse("x=http://localhost:1,b=http://127.0.0.1:2", "token").unwrap();
        let added = running(member(9, "", "http://127.0.0.1:2", false, b""));
        let joined = find(&flags, "b", 1, &added).unwrap();
        let first_machine = Bytes::from_static(b"a component");
        assert_eq!(joined, Joined { cluster_id: 77, member_id: 9, first_machine });
    }

    #[test]
    fn mismatches_are_rejected_with_etcd_messages() {
        let flags =
            InitialCluster::parse("a=http://127.0.0.1:1,b=http://127.0.0.1:2", "token").unwrap();
        let rejection = |running: &pb::MembersResponse, max| {
            find(&flags, "b", max, running).unwrap_err().to_string()
        };
        let mut alone = running(member(9, "", "http://127.0.0.1:2", false, b""));
        alone.members.pop();
        let elsewhere = running(member(9, "", "http://127.0.0.1:3", false, b""));
        let learner = running(member(9, "", "http://127.0.0.1:2", true, b""));
        let lost = running(member(9, "b", "http://127.0.0.1:2", false, b"data of b"));
        let mut newer = running(member(9, "", "http://127.0.0.1:2", false, b""));
        newer.environment = "wasmtime-99/1".to_owned();
        let mut foreign = running(member(9, "", "http://127.0.0.1:2", false, b""));
        foreign.architecture = "vax".to_owned();
        for (message, expected) in [
            (rejection(&foreign, 1), "the cluster runs on vax CPUs"),
            (rejection(&alone, 1), "member count is unequal"),
            (
                rejection(&elsewhere, 1),
                "PeerURLs: no match found for existing member (9, http://127.0.0.1:3)",
            ),
            (rejection(&learner, 0), "too many learner members in cluster"),
            (rejection(&lost, 1), "member 9 has already been bootstrapped"),
            (
                rejection(&newer, 1),
                "in the execution environment wasmtime-99/1, and this Instar has only",
            ),
        ] {
            assert!(message.contains(expected), "{message}");
        }
    }
}
