//! Finds out whether a client URL is served by etcd, by Instar, or by Instar forwarding to etcd.
//!
//! It sends no credentials: a member without a quorum cannot issue a token, and those are the
//! members that matter in a take-over.

use std::collections::BTreeSet;

use instar_etcd::majority::{EtcdReport, VOTERS_HEADER, parse_ids};
use proto::etcdserverpb as pb;
use tonic::{Code, Response, Status};

use crate::client::{Client, Retry, is_lost};
use crate::command_line::Invocation;
use crate::commands::cluster::endpoint;
use crate::commands::rpc;
use crate::failure::{Cause, Failure};
use crate::settings::Settings;

/// The header that a member adds to its responses while it forwards.
const FORWARDING_HEADER: &str = "instar-forwarding";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Server {
    Etcd,
    /// Instar on etcd's files, before the take-over.
    Forwarding {
        has_upstream: bool,
        /// The voters that it counts. A released binary does not report them.
        voters: Option<BTreeSet<u64>>,
    },
    Instar,
}

#[derive(Clone, Copy)]
pub struct Servers<'a> {
    pub invocation: &'a Invocation,
    pub settings: &'a Settings,
}

impl Servers<'_> {
    /// Instar reports an etcd version, so this calls a service that only Instar has.
    pub async fn identify(self, url: &str) -> Result<Server, Failure> {
        let timeout = self.invocation.duration("command-timeout");
        let client = self.anonymous(url).await?.with_timeout(timeout);
        let identified = client.call(Retry::Never, |connection| {
            let mut service = client.machine(connection);
            async move {
                let listed = service.list(proto::instar::v1::ListRequest {}).await;
                listed.err().map_or(Ok(Server::Instar), server_that_failed).map(Response::new)
            }
        });
        identified.await
    }

    pub async fn status(self, url: &str) -> Result<pb::StatusResponse, Failure> {
        let client = endpoint::connect(self.invocation, self.settings, url).await?;
        rpc!(client, Read, maintenance.status(pb::StatusRequest {}))
    }

    /// Whether etcd serves a linearizable read within the dial timeout.
    pub async fn has_quorum(self, url: &str) -> bool {
        let Ok(client) = self.anonymous(url).await else { return false };
        let range =
            pb::RangeRequest { key: "health".into(), count_only: true, ..Default::default() };
        let read = rpc!(client, Read, kv.range(range));
        // etcd rejects a read with these only after a quorum has confirmed it.
        read.err().is_none_or(|it| matches!(it.cause, Cause::UserEmpty | Cause::PermissionDenied))
    }

    /// Asks a member that runs etcd what a member asks it before the fence.
    pub async fn report(self, url: &str) -> EtcdReport {
        let has_quorum = self.has_quorum(url).await;
        let members = async {
            let client = if has_quorum {
                endpoint::connect(self.invocation, self.settings, url).await?
            } else {
                self.anonymous(url).await?
            };
            rpc!(client, Read, cluster.member_list(pb::MemberListRequest { linearizable: false }))
        };
        // Some releases list the members only for a user. The quorum then has to do.
        let voters = members.await.map(|list| voter_ids(&list.members)).unwrap_or_default();
        EtcdReport { url: url.to_owned(), voters, has_quorum }
    }

    async fn anonymous(self, url: &str) -> Result<Client, Failure> {
        let settings = Settings { credentials: None, ..self.settings.at(url) };
        let timeout = settings.dial_timeout.min(self.invocation.duration("command-timeout"));
        Client::connect(&settings, Some(timeout)).await
    }
}

fn server_that_failed(status: Status) -> Result<Server, Status> {
    let headers = status.metadata();
    if headers.contains_key(FORWARDING_HEADER) {
        let voters = headers.get(VOTERS_HEADER).and_then(|ids| parse_ids(ids.to_str().ok()?));
        let has_upstream = Cause::of(&status) != Cause::NoUpstream;
        return Ok(Server::Forwarding { has_upstream, voters });
    }
    match status.code() {
        Code::Unimplemented => Ok(Server::Etcd),
        _ if is_lost(&status) => Err(status),
        _ => Ok(Server::Instar),
    }
}

pub fn voter_ids(members: &[pb::Member]) -> BTreeSet<u64> {
    members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
}
