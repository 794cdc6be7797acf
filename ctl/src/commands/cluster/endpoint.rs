//! `endpoint health`, `status` and `hashkv`.

use std::time::Instant;

use futures_util::future::join_all;
use proto::{AlarmKind, etcdserverpb as pb};

use super::alarm;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::rpc;
use crate::commands::support::long_operation::{self, Needs};
use crate::failure::{self, Cause, Failure};
use crate::output::{Health, Reply};
use crate::settings::Settings;

pub async fn health(mut invocation: Invocation) -> Result<(), Failure> {
    let settings = Settings::read(&mut invocation)?;
    let endpoints = endpoints(&invocation, &settings).await?;
    let queried =
        endpoints.urls.iter().map(|endpoint| check_health(&invocation, &settings, endpoint));
    let mut healths = join_all(queried).await;
    // List the fastest endpoint first.
    healths.sort_by_key(|health| health.took);
    let is_unhealthy = healths.iter().any(|health| !health.error.is_empty());
    settings.output.print(&Reply::Health(healths))?;
    endpoints.require_all()?;
    if is_unhealthy { Err(Failure::error("unhealthy cluster")) } else { Ok(()) }
}

/// An endpoint is healthy if it can serve a read, reports no alarm, and wants clients.
async fn check_health(invocation: &Invocation, settings: &Settings, endpoint: &str) -> Health {
    let started = Instant::now();
    let queried = async {
        let client = connect(invocation, settings, endpoint).await?;
        let request = pb::RangeRequest { key: "health".into(), ..Default::default() };
        match rpc!(client, Read, kv.range(request)) {
            // As in etcdctl, a permission error shows that the member is serving.
            Err(failure) if failure.cause == Cause::PermissionDenied => Ok(client),
            result => result.map(|_| client),
        }
    };
    let client: Result<Client, Failure> = queried.await;
    let took = Some(started.elapsed());
    let error = match client {
        Err(failure) => {
            print_last_error(endpoint, &failure);
            failure.message
        }
        Ok(client) => match alarm::all(&client).await {
            Err(_) => "Unable to fetch the alarm list".to_owned(),
            Ok(response) if response.alarms.iter().all(|it| leaves_healthy(it, &response)) => {
                refusal(&client).await.unwrap_or_default()
            }
            Ok(response) => {
                let names = response.alarms.iter().map(|alarm| {
                    let known = pb::AlarmType::try_from(alarm.alarm);
                    let name = known.ok().filter(|kind| *kind != pb::AlarmType::None);
                    format!("{} ", name.map_or("UNKNOWN", |kind| kind.as_str_name()))
                });
                format!("Active Alarm(s): {}", names.collect::<String>())
            }
        },
    };
    Health { endpoint: endpoint.to_owned(), is_healthy: error.is_empty(), took, error }
}

/// Why a member that can read does not want clients, such as a leader that cannot commit.
async fn refusal(client: &Client) -> Option<String> {
    if !client.refuses_clients().await {
        return None;
    }
    let status = rpc!(client, Read, maintenance.status(pb::StatusRequest {}));
    let reason = status.ok().and_then(|mut status| status.errors.pop());
    Some(reason.unwrap_or_else(|| "its health service reports NOT_SERVING".to_owned()))
}

/// Neither lost writes nor another member's stall make this endpoint unhealthy.
fn leaves_healthy(alarm: &pb::AlarmMember, response: &pb::AlarmResponse) -> bool {
    let queried = response.header.as_ref().map_or(0, |header| header.member_id);
    alarm.alarm == AlarmKind::LostWrites.number()
        || alarm.alarm == AlarmKind::Stalled.number() && alarm.member_id != queried
}

pub async fn status(mut invocation: Invocation) -> Result<(), Failure> {
    let settings = Settings::read(&mut invocation)?;
    let mut statuses = Vec::new();
    let mut failed = false;
    let endpoints = endpoints(&invocation, &settings).await?;
    for endpoint in &endpoints.urls {
        let queried = async {
            let client = connect(&invocation, &settings, endpoint).await?;
            rpc!(client, Read, maintenance.status(pb::StatusRequest {}))
        };
        match queried.await {
            Ok(status) => statuses.push((endpoint.clone(), status)),
            Err(failure) => {
                err_line!("Failed to get the status of endpoint {endpoint} ({failure})");
                print_last_error(endpoint, &failure);
                failed = true;
            }
        }
    }
    settings.output.print(&Reply::Status(statuses))?;
    endpoints.require_all()?;
    if failed { Err(Failure::silent(failure::ERROR)) } else { Ok(()) }
}

pub async fn hash_kv(mut invocation: Invocation) -> Result<(), Failure> {
    let settings = Settings::read(&mut invocation)?;
    let revision = invocation.integer("rev");
    let mut hashes = Vec::new();
    let mut last = None;
    let endpoints = endpoints(&invocation, &settings).await?;
    for endpoint in &endpoints.urls {
        let queried = async {
            let client = connect(&invocation, &settings, endpoint).await?;
            let request =
                async { rpc!(client, Read, maintenance.hash_kv(pb::HashKvRequest { revision })) };
            long_operation::wait(&invocation, &client, Needs::OneMember, request).await
        };
        match queried.await {
            Ok(hash) => hashes.push((endpoint.clone(), hash)),
            Err(failure) => {
                err_line!("Failed to get the hash of endpoint {endpoint} ({failure})");
                last = Some(failure);
            }
        }
    }
    settings.output.print(&Reply::HashKv(hashes))?;
    endpoints.require_all()?;
    last.map_or(Ok(()), Err)
}

/// etcdctl's output has only the timeout, without the reason that the member has given.
fn print_last_error(endpoint: &str, failure: &Failure) {
    if let Some(error) = &failure.last_error {
        err_line!("Hint: the last error from {endpoint} was: {error}");
    }
}

/// Connects to one endpoint, with the command timeout.
pub async fn connect(
    invocation: &Invocation,
    settings: &Settings,
    endpoint: &str,
) -> Result<Client, Failure> {
    let timeout = invocation.duration("command-timeout");
    Client::connect(&settings.at(endpoint), Some(timeout)).await
}

pub struct Endpoints {
    pub urls: Vec<String>,
    /// The members that have not published a client URL since the cluster was created or restored.
    /// `member list` shows them as started, unlike a member that was only added.
    without_url: Vec<String>,
}

impl Endpoints {
    /// Fails if `urls` leaves out a member.
    pub fn require_all(&self) -> Result<(), Failure> {
        if self.without_url.is_empty() {
            return Ok(());
        }
        let names = self.without_url.join(", ");
        Err(Failure::error(format!("these members have no client URL, and were left out: {names}"))
            .with_hint(
                "start them: they have not served since the cluster was created or restored",
            ))
    }
}

/// Returns the configured endpoints or, with `--cluster`, those of all members.
pub async fn endpoints(invocation: &Invocation, settings: &Settings) -> Result<Endpoints, Failure> {
    if !invocation.flag("cluster") {
        return Ok(Endpoints { urls: settings.endpoints.clone(), without_url: Vec::new() });
    }
    let queried = async {
        let timeout = invocation.duration("command-timeout");
        let client = Client::connect(settings, Some(timeout)).await?;
        let request = pb::MemberListRequest { linearizable: true };
        rpc!(client, Read, cluster.member_list(request))
    };
    let listed = queried.await.map_err(|failure| {
        failure.map(|why| format!("failed to fetch endpoints from etcd cluster member list: {why}"))
    })?;
    let without_url =
        listed.members.iter().filter(|it| it.client_ur_ls.is_empty() && !it.name.is_empty());
    let without_url = without_url.map(|member| member.name.clone()).collect();
    let urls = listed.members.into_iter().flat_map(|member| member.client_ur_ls).collect();
    Ok(Endpoints { urls, without_url })
}
