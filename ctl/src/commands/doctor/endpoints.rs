//! Queries each of the given endpoints, and explains why one cannot be used.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use instar_doctor::{Finding, not_checked};
use proto::etcdserverpb as pb;

use super::ports::{self, Port};
use super::report::Problem;
use super::servers::Servers;
use super::waiting::{self, Waiting};
use super::{certificates, clock, disk_space, finding, memory, take_over};
use crate::client::Client;
use crate::commands::cluster::endpoint;
use crate::commands::rpc;
use crate::failure::{Cause, Failure};
use crate::probe::{self, Fault};
use crate::settings::{Settings, authority};
use crate::{go, http_client};

/// The timeout of each request that needs no quorum.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The default peer port.
const PEER_PORT: u16 = 2380;

/// What an endpoint has answered. One that waits for other members may serve gRPC too.
pub struct Endpoint<'a> {
    pub address: &'a str,
    pub waiting: Option<Waiting>,
    pub answer: Result<Answer, Failure>,
}

pub struct Answer {
    pub client: Client,
    pub status: pb::StatusResponse,
    pub members: Vec<pb::Member>,
}

pub async fn ask<'a>(servers: Servers<'_>, address: &'a str) -> Endpoint<'a> {
    let request = async {
        let client = endpoint::connect(servers.invocation, servers.settings, address).await?;
        let list = pb::MemberListRequest { linearizable: false };
        let members = rpc!(client, Read, cluster.member_list(list))?.members;
        let status = rpc!(client, Read, maintenance.status(pb::StatusRequest {}))?;
        Ok(Answer { client, status, members })
    };
    let mut waiting = waiting::ask(servers.settings, address, PROBE_TIMEOUT).await;
    if waiting.is_some() {
        // It serves gRPC only if it has been ready before.
        let answer = tokio::time::timeout(PROBE_TIMEOUT, request).await;
        return Endpoint { address, waiting, answer: answer.unwrap_or(Err(Failure::deadline())) };
    }
    let answer = request.await;
    // It may have noticed the loss of its quorum while it should have checked the password.
    if answer.as_ref().is_err_and(|failure| failure.lacks_leader) {
        waiting = waiting::ask(servers.settings, address, PROBE_TIMEOUT).await;
    }
    Endpoint { address, waiting, answer }
}

/// Checks the clock, the disk, the memory and the certificates of an endpoint that responds.
pub async fn check_host(settings: &Settings, address: &str) -> Vec<Finding> {
    let get = async |path| get(settings, address, path).await;
    let version = get("/version").await;
    let subject = format!("the clock of {address}");
    let clock = match version.map(|response| clock::compare(response.headers())) {
        Ok(Some(clock)) => finding::clock(address, &clock),
        Ok(None) => not_checked(&subject, "no Date header received"),
        Err(why) => not_checked(&subject, why),
    };
    let subject = format!("the free disk space of {address}");
    let metrics = get("/metrics").await;
    let memory = metrics.as_ref().ok().and_then(|it| memory::of_member(address, it.body()));
    let now = jiff::Timestamp::now().as_second();
    let certificates =
        metrics.iter().flat_map(|it| certificates::of_member(address, it.body(), now));
    let certificates = Vec::from_iter(certificates);
    let space = match metrics.map(|it| disk_space::of_member(address, it.body())) {
        Ok(Some(finding)) => finding,
        Ok(None) => not_checked(&subject, "its metrics do not report it"),
        Err(why) => not_checked(&subject, why),
    };
    [clock, space].into_iter().chain(memory).chain(certificates).collect()
}

async fn get(
    settings: &Settings,
    address: &str,
    path: &'static str,
) -> Result<hyper::Response<String>, String> {
    match tokio::time::timeout(PROBE_TIMEOUT, http_client::get(settings, address, path)).await {
        Ok(response) => response.map_err(|error| go::io_error(&error)),
        Err(_) => Err("timed out".to_owned()),
    }
}

/// Finds different servers that have one member ID. Two addresses of one server are no fault: they
/// give the same description of that member, and the same start time.
pub async fn shared_member_ids(settings: &Settings, endpoints: &[Endpoint<'_>]) -> Vec<Finding> {
    let mut by_id: BTreeMap<u64, Vec<(&str, Option<&pb::Member>)>> = BTreeMap::new();
    for Endpoint { address, answer, .. } in endpoints {
        let Ok(Answer { status, members, .. }) = answer else { continue };
        let id = status.header.unwrap_or_default().member_id;
        // A member that forwards to etcd returns the status of another.
        let servers = by_id.entry(id).or_default();
        if member_at(address, members).await.is_none_or(|member| member.id == id) {
            servers.push((address, members.iter().find(|member| member.id == id)));
        }
    }
    let mut found = Vec::new();
    for (id, servers) in by_id.into_iter().filter(|(_, servers)| servers.len() > 1) {
        let mut starts = BTreeSet::new();
        for (address, _) in &servers {
            let metrics = get(settings, address, "/metrics").await;
            let mut lines = metrics.iter().flat_map(|it| it.body().lines());
            let start = lines.find(|line| line.starts_with("process_start_time_seconds "));
            starts.extend(start.map(str::to_owned));
        }
        if starts.len() > 1 || servers.iter().any(|(_, member)| *member != servers[0].1) {
            let addresses = Vec::from_iter(servers.iter().map(|it| it.0)).join(", ");
            found.push(Finding::Problem(
                format!("{addresses} are different servers with one member ID, {id:x}, and do not share their data"),
                "each was first started alone, or from a copy of one directory. Keep the server whose \
                 data you want, and add the others to it as new members, with empty data directories",
            ));
        }
    }
    found
}

/// Says why an endpoint has failed a request. Adds what it finds about this host to `host`.
pub async fn explain(
    servers: Servers<'_>,
    address: &str,
    why: &Failure,
    host: &mut Vec<Finding>,
) -> Problem {
    let problem = |summary, advice: &str| Problem { summary, advice: advice.to_owned() };
    let fault = probe::examine(servers.settings, address, PROBE_TIMEOUT).await;
    if matches!(fault, None | Some(Fault::NoLeader))
        && let Some(Finding::Problem(summary, advice)) =
            take_over::explain_failure(servers, address).await
    {
        return problem(summary, advice);
    }
    let Some(fault) = fault else {
        if why.cause == Cause::Deadline
            && let Some(reason) =
                waiting::lack_of_readiness(servers.settings, address, PROBE_TIMEOUT).await
        {
            return problem(
                format!("{address} is not ready: {reason}"),
                "see its log, and run `doctor` on the other members",
            );
        }
        let advice = match why.hint.as_str() {
            "" => "check --user, and that the member is not a learner; otherwise see its log",
            hint => hint,
        };
        return problem(format!("{address} does not serve the checks ({why})"), advice);
    };
    let summary = format!("{address} {fault}");
    if !matches!(fault, Fault::Unreachable(_) | Fault::Silent) {
        return problem(summary, fault.advice());
    }
    match resolve(address).await.first().map_or(Port::Remote, |local| ports::check(*local)) {
        Port::Remote => problem(summary, fault.advice()),
        Port::InUse(by) => problem(summary, &finding::port_in_use(&by)),
        Port::Free => {
            // On a host with several members, the default peer port is another member's.
            if servers.settings.endpoints.len() == 1 {
                host.push(check_peer_port());
            }
            problem(summary, "its port is free: start the server")
        }
    }
}

fn check_peer_port() -> Finding {
    match ports::check(SocketAddr::from((Ipv4Addr::LOCALHOST, PEER_PORT))) {
        Port::InUse(by) => Finding::Problem(
            format!("peer port {PEER_PORT} is in use by {by}"),
            "start the server with different --listen-peer-urls",
        ),
        _ => Finding::Ok(format!("peer port {PEER_PORT} is free")),
    }
}

/// The addresses of an endpoint or URL. Empty if it has none.
async fn resolve(url: &str) -> Vec<SocketAddr> {
    let found = tokio::net::lookup_host(authority(url)).await;
    found.map(Vec::from_iter).unwrap_or_default()
}

/// The member that advertises an endpoint, possibly under another name.
pub async fn member_at<'m>(address: &str, members: &'m [pb::Member]) -> Option<&'m pb::Member> {
    let addresses = resolve(address).await;
    for member in members {
        for url in &member.client_ur_ls {
            if url == address || resolve(url).await.iter().any(|it| addresses.contains(it)) {
                return Some(member);
            }
        }
    }
    None
}
