//! `doctor`: checks this host and the cluster, prints one line per check, and suggests fixes.
//!
//! It writes and removes one small file to measure the disk, and changes nothing else. Each cause
//! is reported once: an endpoint that fails is not reported again as a member, and a lost quorum is
//! one problem, not one per missing member.

mod certificates;
mod clock;
mod disk_space;
mod endpoints;
mod finding;
mod host;
mod instar_checks;
mod lag;
mod load_checks;
mod memory;
mod ports;
mod prefixes;
mod production;
mod report;
pub mod servers;
pub mod take_over;
mod view;
mod waiting;

use std::path::Path;

use futures_util::future::join_all;
use instar_doctor::{Absence, Finding, not_checked};

use self::endpoints::{Answer, Endpoint};
use self::report::{Problem, Report};
use self::servers::Servers;
use self::view::View;
use self::waiting::{Others, Waiting};
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::settings::Settings;

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let host = host::check(Path::new(&invocation.text("data-dir")));
    let mut report = Report { host, ..Report::default() };
    let settings = Settings::read(&mut invocation)?;
    let servers = Servers { invocation: &invocation, settings: &settings };
    let timeout = invocation.duration("command-timeout");
    let endpoints = join_all(settings.endpoints.iter().map(|it| endpoints::ask(servers, it))).await;
    let answers = Vec::from_iter(endpoints.iter().flat_map(|endpoint| &endpoint.answer));
    let statuses = Vec::from_iter(answers.iter().map(|answer| &answer.status));
    // A member that is cut off or out of service knows the least.
    let best = answers.iter().min_by_key(|it| (it.status.leader == 0, it.status.errors.len()));
    let mut view = match best {
        Some(answer) => View::of(&settings, answer, &statuses, timeout).await,
        None => View::default(),
    };
    report_endpoints(servers, &endpoints, &mut view, &mut report).await;
    let found = &mut report.cluster;
    let unmeasured = Default::default();
    let round_trips = view.round_trips.as_ref().unwrap_or(&unmeasured);
    found.extend(instar_doctor::members(&view.cluster, round_trips, &view.tried));
    found.extend(instar_doctor::disagreements(&statuses));
    found.extend(endpoints::shared_member_ids(&settings, &endpoints).await);
    found.extend(best.and_then(|answer| instar_doctor::even_voters(&answer.members)));
    found.extend(view.reachable());
    if view.round_trips.is_some() {
        found.extend(instar_doctor::zones(&view.cluster, round_trips));
    }
    found.append(&mut view.unchecked);
    found.extend(check_services(servers, &endpoints, best.copied(), &view).await);
    // Only Instar, which measures round trips, reports the other members' indexes.
    if let (Some(answer), Some(measured)) = (best, &view.round_trips) {
        found.extend(lag::check(&answer.client, &view.cluster, measured, timeout).await);
    }
    report.print()
}

/// Reports the endpoints that wait or fail, and marks their members in `view`.
async fn report_endpoints(
    servers: Servers<'_>,
    endpoints: &[Endpoint<'_>],
    view: &mut View,
    report: &mut Report,
) {
    let members = Vec::from_iter(view.cluster.members.iter().flat_map(|it| it.member.clone()));
    let mut answers = endpoints.iter().flat_map(|endpoint| &endpoint.answer);
    let has_leader = answers.any(|answer| answer.status.leader != 0);
    let mut waits = endpoints.iter().flat_map(|endpoint| &endpoint.waiting);
    let names_missing = !has_leader && waits.any(Waiting::lacks_quorum);
    let lacks_quorum = names_missing || instar_doctor::has_lost_quorum(&view.cluster);
    let has_running_majority = has_running_majority(endpoints, view);
    let mut has_named_missing = false;
    for Endpoint { address, waiting, answer } in endpoints {
        let mut problem = match (waiting, answer) {
            (Some(waiting), _) if waiting.lacks_quorum() && has_named_missing => continue,
            (Some(waiting), _) => {
                has_named_missing |= names_missing && waiting.lacks_quorum();
                let others = if !waiting.awaits_missing_members() {
                    Others::Unknown
                } else if has_leader || view::any_has_quorum(servers.settings, view.missing()).await
                {
                    Others::HaveQuorum
                } else if has_running_majority {
                    Others::AreRunning
                } else {
                    Others::Unknown
                };
                waiting.problem(address, others)
            }
            (None, Err(why)) if lacks_quorum => {
                report.cluster.push(not_checked(address, why));
                continue;
            }
            (None, Err(why)) => endpoints::explain(servers, address, why, &mut report.host).await,
            (None, Ok(_)) => continue,
        };
        if let Some(member) = endpoints::member_at(address, &members).await {
            view.tried.insert(member.id, Absence::Reported);
            problem =
                Problem { summary: format!("{}: {}", member.name, problem.summary), ..problem };
        }
        report.endpoints.push(problem);
    }
    if names_missing {
        let missing = Vec::from_iter(view.missing().map(|member| (member.id, Absence::Reported)));
        view.tried.extend(missing);
    }
}

/// Whether a majority of the voters answers this host, whatever they say of each other.
fn has_running_majority(endpoints: &[Endpoint<'_>], view: &View) -> bool {
    let waits = Vec::from_iter(endpoints.iter().flat_map(|endpoint| &endpoint.waiting));
    if waits.iter().any(|waiting| waiting.members_without_data() == waiting.missed_members()) {
        return false;
    }
    if view.cluster.members.is_empty() {
        // Members that have never had a quorum list no members. Each names those that it misses, which
        // are at most all other voters.
        let missed = waits.iter().map(|waiting| waiting.missed_members()).max().unwrap_or(0);
        return waits.len() > missed.div_ceil(2).max(1);
    }
    let answers = endpoints.iter().flat_map(|endpoint| &endpoint.answer);
    let ids = Vec::from_iter(answers.flat_map(|it| it.status.header).map(|it| it.member_id));
    let runs = |id| ids.contains(&id) || view.tried.get(&id) == Some(&Absence::Running);
    instar_doctor::has_running_majority(&view.cluster, runs)
}

/// The checks of each endpoint's host, and those that need a leader or a service of Instar.
async fn check_services(
    servers: Servers<'_>,
    endpoints: &[Endpoint<'_>],
    best: Option<&Answer>,
    view: &View,
) -> Vec<Finding> {
    let Some(best) = best else { return vec![not_checked("the cluster", "no endpoint serves it")] };
    let timeout = servers.invocation.duration("command-timeout");
    let mut found = Vec::new();
    let mut responding = Vec::new();
    let mut serving = Vec::new();
    for Endpoint { address, answer, .. } in endpoints {
        let Ok(Answer { client, status, .. }) = answer else { continue };
        let serves = instar_doctor::serving(address, status);
        if serves.is_some() {
            serving.push(client);
        }
        found.extend(serves);
        found.extend(endpoints::check_host(servers.settings, address).await);
        responding.push((*address, status.clone()));
    }
    if serving.is_empty() {
        let why = "each endpoint that responds has no leader, or reports an error";
        found.push(not_checked("the components and the load", why));
    }
    found.extend(instar_checks::check(&serving, timeout).await);
    if let Some(client) = serving.first() {
        found.extend(production::check(servers.invocation, client, &best.members).await);
    }
    let directory = servers.invocation.text("data-dir");
    let files = (Path::new(&directory), None);
    let (client, caller) = (serving.first().copied(), take_over::Caller::Doctor);
    found
        .extend(take_over::check(servers, client, &responding, &best.members, files, caller).await);
    let others = view.cluster.members.iter().flat_map(|member| &member.status);
    let statuses = Vec::from_iter([&best.status].into_iter().chain(others));
    found.extend(load_checks::check(&serving, &statuses, timeout).await);
    found
}
