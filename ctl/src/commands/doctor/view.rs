//! The cluster as one endpoint reports it, and this host's diagnosis of the members that do not respond.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use instar_doctor::{Absence, Finding};
use proto::etcdserverpb::{Member, StatusResponse};
use proto::instar::v1 as pb;

use super::endpoints::{Answer, PROBE_TIMEOUT};
use super::waiting;
use crate::client::Client;
use crate::commands::rpc;
use crate::failure::Failure;
use crate::probe::{self, Fault};
use crate::settings::{Settings, authority, is_socket};

/// The longest time that the members take for the large probe.
const LARGE_PROBE_TIME: Duration = Duration::from_secs(4);

#[derive(Default)]
pub struct View {
    pub cluster: pb::ClusterStatus,
    /// `None` if they were not measured.
    pub round_trips: Option<pb::RoundTripsResponse>,
    /// The members that do not respond to the endpoint, as far as this host knows more.
    pub tried: BTreeMap<u64, Absence>,
    /// The checks that could not run.
    pub unchecked: Vec<Finding>,
}

impl View {
    /// `statuses` are those of all endpoints. `timeout` is for one request.
    pub async fn of(
        settings: &Settings,
        answer: &Answer,
        statuses: &[&StatusResponse],
        timeout: Duration,
    ) -> View {
        let mut view = View::default();
        view.ask_endpoint(&answer.client, timeout).await;
        if view.cluster.members.is_empty() {
            view.ask_peer_ports(settings, answer).await;
        }
        for member in view.cluster.members.iter_mut().filter(|it| it.reachable) {
            let id = member.member.as_ref().map(|member| member.id);
            let own = statuses.iter().find(|it| it.header.as_ref().map(|it| it.member_id) == id);
            if let (None, Some(own)) = (&member.status, own) {
                member.status = Some((*own).clone());
                member.error.clear();
            }
        }
        let absences = join_all(view.missing().map(|it| absence(settings, it))).await;
        view.tried.extend(absences.into_iter().flatten());
        view
    }

    pub fn missing(&self) -> impl Iterator<Item = &Member> {
        self.cluster.members.iter().filter(|it| !it.reachable).flat_map(|it| &it.member)
    }

    /// One line for each member that responds.
    pub fn reachable(&self) -> impl Iterator<Item = Finding> {
        let members =
            self.cluster.members.iter().filter(|it| it.reachable).flat_map(|it| &it.member);
        members.map(|it| {
            Finding::Ok(format!("{} is reachable at {}", it.name, it.peer_ur_ls.join(",")))
        })
    }

    async fn ask_endpoint(&mut self, client: &Client, timeout: Duration) {
        // A member has less than a second to respond, which a busy one may miss once.
        for _ in 0..2 {
            client.restart_timeout(timeout);
            match rpc!(client, Read, instar_cluster.status(pb::ClusterStatusRequest {})) {
                Ok(cluster) => self.cluster = cluster,
                Err(why) => {
                    self.unchecked.push(unchecked("the other members' states", &why));
                    if why.is_unimplemented() {
                        return;
                    }
                    break;
                }
            }
            if self.missing().next().is_none() {
                break;
            }
        }
        for _ in 0..2 {
            client.restart_timeout(timeout + LARGE_PROBE_TIME);
            let request = pb::RoundTripsRequest { with_large_probe: true };
            match rpc!(client, Read, instar_cluster.round_trips(request)) {
                Ok(round_trips) => self.round_trips = Some(round_trips),
                Err(why) => {
                    return self.unchecked.push(unchecked("the links between the members", &why));
                }
            }
            if !self.has_bad_link() {
                break;
            }
        }
    }

    /// Whether the round trips add a finding to those of the statuses.
    fn has_bad_link(&self) -> bool {
        let check = |measured| instar_doctor::members(&self.cluster, measured, &self.tried);
        let unmeasured = pb::RoundTripsResponse::default();
        self.round_trips.as_ref().is_some_and(|measured| check(measured) != check(&unmeasured))
    }

    /// For a server that does not report the other members.
    async fn ask_peer_ports(&mut self, settings: &Settings, answer: &Answer) {
        let faults = join_all(answer.members.iter().map(|it| peer_fault(settings, it))).await;
        self.cluster.header = answer.status.header;
        for (member, fault) in answer.members.iter().zip(faults) {
            let error = match &fault {
                None => String::new(),
                Some(Fault::Unreachable(why)) => format!("{why}, from this host"),
                Some(_) => {
                    self.tried.insert(member.id, Absence::Frozen);
                    "timed out".to_owned()
                }
            };
            let member = Some(member.clone());
            let reachable = fault.is_none();
            self.cluster.members.push(pb::MemberStatus {
                member,
                reachable,
                error,
                ..Default::default()
            });
        }
    }
}

fn unchecked(subject: &str, why: &Failure) -> Finding {
    if why.is_unimplemented() {
        instar_doctor::not_checked(subject, "the server runs etcd")
    } else {
        instar_doctor::failed(subject, why.clone())
    }
}

/// `None` if the server responds at all. It need not accept this host's certificate for that.
async fn lack_of_response(settings: &Settings, url: &str) -> Option<Fault> {
    match probe::contact(settings, url, PROBE_TIMEOUT).await {
        Err(fault @ (Fault::Unreachable(_) | Fault::Silent)) => Some(fault),
        _ => None,
    }
}

/// A firewall may close the peer port to this host, so a response on a client port counts too.
async fn peer_fault(settings: &Settings, member: &Member) -> Option<Fault> {
    let mut first = None;
    for url in member.peer_ur_ls.iter().chain(client_url(member)) {
        if !is_socket(url) {
            let fault = lack_of_response(settings, url).await?;
            first.get_or_insert(fault);
        }
    }
    first
}

/// Tries the client port of a member that its peers do not reach. `None` if that is unreachable too.
async fn absence(settings: &Settings, member: &Member) -> Option<(u64, Absence)> {
    match lack_of_response(settings, client_url(member)?).await {
        None => Some((member.id, Absence::Running)),
        Some(Fault::Silent) => Some((member.id, Absence::Frozen)),
        Some(_) => None,
    }
}

/// A loopback URL next to a peer URL on another host would lead to this host's own member.
fn client_url(member: &Member) -> Option<&String> {
    let is_loopback = |url: &String| {
        let authority = authority(url);
        ["localhost:", "127.", "[::1]", "0.0.0.0:"].iter().any(|start| authority.starts_with(start))
    };
    let is_local = member.peer_ur_ls.iter().any(is_loopback);
    let mut urls = member.client_ur_ls.iter();
    urls.find(|url| !is_socket(url) && (is_local || !is_loopback(url)))
}

/// Whether one of these members serves linearizable reads, and so has a quorum.
pub async fn any_has_quorum(settings: &Settings, members: impl Iterator<Item = &Member>) -> bool {
    let urls = members.filter_map(client_url);
    join_all(urls.map(|url| waiting::is_ready(settings, url, PROBE_TIMEOUT))).await.contains(&true)
}
