//! `doctor`: checks this host and the cluster, prints one line per check, and suggests fixes.
//!
//! It writes and removes one small file to measure the disk, and changes nothing else. Scripts rely
//! on the `ok` and `MEND` prefixes, the summary line and the exit code.

mod clock;
mod finding;
mod free_space;
mod instar_checks;
mod load_checks;
mod ports;
mod servers;
mod take_over;
mod waiting;

use std::fs::{self, File};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::time::{Duration, Instant};

use instar_config::logging::one_line;
use instar_doctor::Finding;
use proto::etcdserverpb as pb;
use tokio::net::TcpStream;

use self::ports::Port;
use self::servers::Servers;
use super::cluster::endpoint;
use super::rpc;
use crate::command_line::Invocation;
use crate::failure::{self, Failure};
use crate::go;
use crate::output::line;
use crate::settings::Settings;

/// The number of fsyncs in the disk check. Each follows a write of `SYNC_BYTES`.
const SYNCS: usize = 50;
const SYNC_BYTES: usize = 4096;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The default peer port.
const PEER_PORT: u16 = 2380;

/// Prints findings and counts the problems.
#[derive(Debug, Default)]
struct Report {
    problems: usize,
}

impl Report {
    fn ok(&self, summary: impl AsRef<str>) -> Result<(), Failure> {
        line(format!("ok    {}", one_line(summary.as_ref())))
    }

    fn problem(&mut self, summary: impl AsRef<str>, advice: &str) -> Result<(), Failure> {
        self.problems += 1;
        line(format!("MEND  {}", one_line(summary.as_ref())))?;
        line(format!("      {advice}"))
    }

    fn add(&mut self, finding: Finding) -> Result<(), Failure> {
        match finding {
            Finding::Ok(summary) => self.ok(summary),
            Finding::Problem(summary, advice) => self.problem(summary, advice),
        }
    }

    fn add_all(&mut self, found: impl IntoIterator<Item = Finding>) -> Result<(), Failure> {
        found.into_iter().try_for_each(|finding| self.add(finding))
    }
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let mut report = Report::default();
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    report.add(finding::open_files(&limits))?;
    check_disk(Path::new(&invocation.text("data-dir")), &mut report)?;
    let settings = Settings::read(&mut invocation)?;
    let servers = Servers { invocation: &invocation, settings: &settings };
    let mut statuses = Vec::new();
    let mut endpoints = Vec::new();
    let mut serving = Vec::new();
    let mut zones = None;
    for address in &settings.endpoints {
        let request = async {
            let client = endpoint::connect(&invocation, &settings, address).await?;
            let members = rpc!(
                client,
                Read,
                cluster.member_list(pb::MemberListRequest { linearizable: false })
            )?;
            let status = rpc!(client, Read, maintenance.status(pb::StatusRequest {}))?;
            Ok::<_, Failure>((client, status, members.members))
        };
        let response = if check_waiting(&settings, address, &mut report).await? {
            // It serves gRPC only if it has been ready before.
            match tokio::time::timeout(PROBE_TIMEOUT, request).await {
                Ok(Ok(response)) => Ok(response),
                Ok(Err(_)) | Err(_) => continue,
            }
        } else {
            request.await
        };
        match response {
            Ok((client, status, members)) => {
                endpoints.push((address.as_str(), status.clone()));
                report.add_all(instar_doctor::status(address, &status))?;
                check_clock(address, &mut report).await?;
                check_disk_space(address, status.db_size, &mut report).await?;
                if zones.is_none() {
                    zones = instar_checks::zones(&client).await;
                }
                // Only a replica, and no other learner, has listed the members above.
                if instar_doctor::serves_linearizable_reads(&status, status.is_learner) {
                    serving.push(client);
                }
                statuses.push((status, members));
            }
            Err(why) => match take_over::explain_failure(servers, address).await {
                Some(finding) => report.add(finding)?,
                None => check_unreachable(address, &why, &mut report).await?,
            },
        }
    }
    check_cluster(&statuses, &mut report).await?;
    report.add_all(zones.unwrap_or_default())?;
    let mut found = instar_checks::check(&serving).await;
    if let Some((_, members)) = statuses.first() {
        found.extend(take_over::check(servers, serving.first(), &endpoints, members).await);
    }
    report.add_all(found)?;
    let all: Vec<_> = statuses.iter().map(|(status, _)| status).collect();
    report
        .add_all(load_checks::check(serving, &all, invocation.duration("command-timeout")).await)?;
    match report.problems {
        0 => line("nothing to mend"),
        count => {
            line(format!("{count} to mend"))?;
            Err(Failure::silent(failure::ERROR))
        }
    }
}

/// Reports whom the member at this address waits for. Returns false if it does not say.
async fn check_waiting(
    settings: &Settings,
    address: &str,
    report: &mut Report,
) -> Result<bool, Failure> {
    let Some(waiting) = waiting::ask(settings, address, PROBE_TIMEOUT).await else {
        return Ok(false);
    };
    report.problem(format!("{address}: {}", waiting.reason), &waiting.advice)?;
    Ok(true)
}

fn check_disk(directory: &Path, report: &mut Report) -> Result<(), Failure> {
    match measure_fsync(directory) {
        Err(error) => return report.add(finding::unwritable(directory, &error)),
        Ok(took) => report.add(finding::disk(directory, took))?,
    }
    match instar_storage::free_bytes(directory) {
        Ok(free) => report.add(finding::disk_space(&directory.display().to_string(), free, 0)),
        Err(_) => Ok(()),
    }
}

/// Returns the second slowest of `SYNCS` writes with fsync.
fn measure_fsync(directory: &Path) -> std::io::Result<Duration> {
    let path = directory.join(format!("doctor-{}.tmp", std::process::id()));
    let mut file = File::create_new(&path)?;
    let mut work = || {
        let mut took = Vec::with_capacity(SYNCS);
        for _ in 0..SYNCS {
            let began = Instant::now();
            file.write_all(&[0; SYNC_BYTES])?;
            file.sync_data()?;
            took.push(began.elapsed());
        }
        took.sort();
        Ok(took.iter().rev().nth(1).copied().unwrap_or_default())
    };
    let measured = work();
    fs::remove_file(&path)?;
    measured
}

async fn check_clock(address: &str, report: &mut Report) -> Result<(), Failure> {
    let (scheme, authority) = address.split_once("://").unwrap_or(("http", address));
    if scheme != "http" {
        return report.ok(format!("{address}: clock not checked (needs plain HTTP)"));
    }
    let compared = tokio::time::timeout(PROBE_TIMEOUT, clock::compare(authority)).await;
    match compared {
        Ok(Ok(Some(clock))) => report.add(finding::clock(address, &clock)),
        _ => report.ok(format!("{address}: clock not checked (no Date header received)")),
    }
}

/// Skips TLS endpoints, whose metrics may need a client certificate. The local disk is checked in
/// any case.
async fn check_disk_space(address: &str, used: i64, report: &mut Report) -> Result<(), Failure> {
    let (scheme, authority) = address.split_once("://").unwrap_or(("http", address));
    if scheme != "http" {
        return Ok(());
    }
    match tokio::time::timeout(PROBE_TIMEOUT, free_space::free_bytes(authority)).await {
        Ok(Ok(Some(free))) => {
            report.add(finding::disk_space(address, free, u64::try_from(used).unwrap_or(0)))
        }
        _ => Ok(()),
    }
}

/// Diagnoses an endpoint that does not respond. For a local one, checks what uses its ports.
async fn check_unreachable(
    address: &str,
    why: &Failure,
    report: &mut Report,
) -> Result<(), Failure> {
    let summary = format!("{address} does not respond ({why})");
    let found = match resolve(address).await {
        Ok(local) => ports::check(local),
        Err(_) => Port::Remote,
    };
    match found {
        Port::Remote => {
            let advice = "start the server, check --endpoints, or look for a firewall in between";
            report.problem(summary, advice)
        }
        Port::InUse(by) => report.problem(summary, &finding::port_in_use(&by, &why.hint)),
        Port::Free => {
            report.problem(summary, "its port is free: start the server")?;
            // The server will need the peer port too.
            match ports::check(SocketAddr::from((Ipv4Addr::LOCALHOST, PEER_PORT))) {
                Port::InUse(by) => {
                    let advice = "start the server with different --listen-peer-urls";
                    report.problem(format!("peer port {PEER_PORT} is in use by {by}"), advice)
                }
                _ => report.ok(format!("peer port {PEER_PORT} is free")),
            }
        }
    }
}

async fn check_cluster(
    statuses: &[(pb::StatusResponse, Vec<pb::Member>)],
    report: &mut Report,
) -> Result<(), Failure> {
    let all: Vec<_> = statuses.iter().map(|(status, _)| status).collect();
    report.add_all(instar_doctor::disagreements(&all))?;
    let Some((_, members)) = statuses.first() else { return Ok(()) };
    report.add_all(instar_doctor::even_voters(members))?;
    for member in members {
        if let Some(finding) = instar_doctor::never_started(member) {
            report.add(finding)?;
            continue;
        }
        for url in &member.peer_ur_ls {
            match probe(url).await {
                Ok(()) => report.ok(format!("{} is reachable at {url}", member.name))?,
                Err(why) => report.problem(
                    format!("{} is unreachable at {url} ({why})", member.name),
                    "checked from this host: start the member, or check the network",
                )?,
            }
        }
    }
    Ok(())
}

/// Why a URL is unreachable.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("{}", go::io_error(.0))]
    Io(#[from] std::io::Error),
    #[error("timed out")]
    Timeout,
    #[error("no address found")]
    NoAddress,
    #[error(transparent)]
    Resolver(#[from] tokio::task::JoinError),
}

async fn probe(url: &str) -> Result<(), ProbeError> {
    let address = resolve(url).await?;
    match tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(ProbeError::Timeout),
    }
}

/// Resolves a URL or `host:port` to its first address.
async fn resolve(url: &str) -> Result<SocketAddr, ProbeError> {
    let authority = url.split("://").nth(1).unwrap_or(url).trim_end_matches('/').to_owned();
    let resolved = tokio::task::spawn_blocking(move || {
        authority.to_socket_addrs().map(|mut addresses| addresses.next())
    });
    resolved.await??.ok_or(ProbeError::NoAddress)
}
