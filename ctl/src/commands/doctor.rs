//! `doctor`: looks at this machine and at the cluster, a line for each thing, and says what to mend.
//!
//! It writes one small file where it measures the disk, and removes it. It changes nothing else.

mod clock;
mod judgement;
mod ports;
mod room;
mod safeguards;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::time::{Duration, Instant};

use instar_config::logging::one_line;
use proto::etcdserverpb as pb;
use tokio::net::TcpStream;

use self::judgement::Judgement;
use self::ports::Port;
use super::ask;
use super::cluster::endpoint;
use crate::command_line::Invocation;
use crate::failure::{self, Failure};
use crate::go;
use crate::output::line;
use crate::settings::Settings;

/// How many times the disk is asked to sync, and how much is written before each.
const SYNCS: usize = 50;
const SYNC_BYTES: usize = 4096;
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// Where members listen for each other by default.
const PEER_PORT: u16 = 2380;
/// How a member's status says what was seen in it already.
const NO_LEADER: &str = "no leader";
/// How much of the quota may be used before it is time to do something, in percent.
const QUOTA_PERCENT: i64 = 80;

/// What was found so far.
#[derive(Debug, Default)]
struct Findings {
    to_mend: usize,
}

impl Findings {
    fn well(&self, what: impl AsRef<str>) -> Result<(), Failure> {
        line(format!("ok    {}", one_line(what.as_ref())))
    }

    fn mend(&mut self, what: impl AsRef<str>, how: &str) -> Result<(), Failure> {
        self.to_mend += 1;
        line(format!("MEND  {}", one_line(what.as_ref())))?;
        line(format!("      {how}"))
    }

    fn take(&mut self, judgement: Judgement) -> Result<(), Failure> {
        match judgement {
            Judgement::Well(what) => self.well(what),
            Judgement::Mend(what, how) => self.mend(what, how),
        }
    }
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let mut findings = Findings::default();
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    findings.take(judgement::open_files(&limits))?;
    look_at_disk(Path::new(&invocation.text("data-dir")), &mut findings)?;
    let settings = Settings::read(&mut invocation)?;
    let (mut statuses, mut serving) = (Vec::new(), None);
    for address in &settings.endpoints {
        let asked = async {
            let client = endpoint::connect(&invocation, &settings, address).await?;
            let status = ask!(client, Reading, maintenance.status(pb::StatusRequest {}))?;
            let members = ask!(
                client,
                Reading,
                cluster.member_list(pb::MemberListRequest { linearizable: false })
            )?;
            Ok::<_, Failure>((client, status, members.members))
        };
        match asked.await {
            Ok((client, status, members)) => {
                look_at_status(address, &status, &mut findings)?;
                look_at_clock(address, &mut findings).await?;
                look_at_room(address, status.db_size, &mut findings).await?;
                if status.leader != 0 && !status.is_learner {
                    serving.get_or_insert(client);
                }
                statuses.push((status, members));
            }
            Err(why) => look_at_silence(address, &why, &mut findings).await?,
        }
    }
    look_at_cluster(&statuses, &mut findings).await?;
    if let Some(client) = serving {
        for judgement in safeguards::look(&client).await {
            findings.take(judgement)?;
        }
    }
    match findings.to_mend {
        0 => line("nothing to mend"),
        count => {
            line(format!("{count} to mend"))?;
            Err(Failure::silent(failure::ERROR))
        }
    }
}

fn look_at_disk(directory: &Path, findings: &mut Findings) -> Result<(), Failure> {
    match measure(directory) {
        Err(error) => return findings.take(judgement::unwritable(directory, &error)),
        Ok(took) => findings.take(judgement::disk(directory, took))?,
    }
    match instar_storage::free_bytes(directory) {
        Ok(free) => findings.take(judgement::room(&directory.display().to_string(), free, 0)),
        Err(_) => Ok(()),
    }
}

/// How long a write takes until it is on the disk.
fn measure(directory: &Path) -> std::io::Result<Duration> {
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

fn look_at_status(
    address: &str,
    status: &pb::StatusResponse,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let (version, term) = (&status.version, status.raft_term);
    findings.well(format!("{address} serves: version {version}, term {term}"))?;
    if status.leader == 0 {
        let how = "a majority of the members has to run and to reach each other's peer URLs";
        findings.mend(format!("{address} knows no leader"), how)?;
    }
    for error in status.errors.iter().filter(|error| !error.ends_with(NO_LEADER)) {
        findings.take(judgement::complaint(address, error))?;
    }
    let (used, quota) = (status.db_size, status.db_size_quota);
    if quota > 0 && used.saturating_mul(100) > quota.saturating_mul(QUOTA_PERCENT) {
        let share = used.saturating_mul(100) / quota;
        let how = "compact and `defrag`, or start with a larger --quota-backend-bytes";
        findings.mend(format!("{address}: {share} % of the quota is used"), how)?;
    }
    Ok(())
}

async fn look_at_clock(address: &str, findings: &mut Findings) -> Result<(), Failure> {
    let (scheme, place) = address.split_once("://").unwrap_or(("http", address));
    if scheme != "http" {
        return findings.well(format!("{address}: its clock is compared over plain HTTP only"));
    }
    let compared = tokio::time::timeout(CONNECT_WITHIN, clock::compare(place)).await;
    match compared {
        Ok(Ok(Some(clock))) => findings.take(judgement::clock(address, &clock)),
        _ => findings.well(format!("{address} does not tell its time")),
    }
}

/// A server with TLS has its metrics for those with a certificate; its machine's own disk is looked at anyway.
async fn look_at_room(address: &str, used: i64, findings: &mut Findings) -> Result<(), Failure> {
    let (scheme, place) = address.split_once("://").unwrap_or(("http", address));
    if scheme != "http" {
        return Ok(());
    }
    match tokio::time::timeout(CONNECT_WITHIN, room::free_bytes(place)).await {
        Ok(Ok(Some(free))) => {
            findings.take(judgement::room(address, free, u64::try_from(used).unwrap_or(0)))
        }
        _ => Ok(()),
    }
}

/// Nobody answers: where that is this machine, its ports say why.
async fn look_at_silence(
    address: &str,
    why: &Failure,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let silent = format!("{address} does not answer ({why})");
    let found = match resolve(address).await {
        Ok(local) => ports::look(local),
        Err(_) => Port::Elsewhere,
    };
    match found {
        Port::Elsewhere => {
            let how =
                "start the server, or name others with --endpoints; a firewall may be between";
            findings.mend(silent, how)
        }
        Port::Taken(by) => findings.mend(silent, &judgement::taken(&by, &why.hint)),
        Port::Free => {
            findings.mend(silent, "its port is free: start the server")?;
            // The server will want this one too.
            match ports::look(SocketAddr::from((Ipv4Addr::LOCALHOST, PEER_PORT))) {
                Port::Taken(by) => {
                    let how = "start the server with other --listen-peer-urls";
                    findings
                        .mend(format!("port {PEER_PORT}, for other members, belongs to {by}"), how)
                }
                _ => findings.well(format!("port {PEER_PORT}, for other members, is free")),
            }
        }
    }
}

async fn look_at_cluster(
    statuses: &[(pb::StatusResponse, Vec<pb::Member>)],
    findings: &mut Findings,
) -> Result<(), Failure> {
    let ids = |of: fn(&pb::StatusResponse) -> String| -> BTreeSet<String> {
        statuses.iter().map(|(status, _)| of(status)).collect()
    };
    let cluster = |status: &pb::StatusResponse| {
        format!("{:x}", status.header.as_ref().map_or(0, |header| header.cluster_id))
    };
    let clusters = ids(cluster);
    if clusters.len() > 1 {
        let names = clusters.into_iter().collect::<Vec<_>>().join(", ");
        let how = "--initial-cluster and its token have to be the same for all members";
        findings.mend(format!("the endpoints are of different clusters: {names}"), how)?;
    }
    if ids(|status| format!("{:x}", status.leader)).len() > 1 {
        let how = "if it stays so, the members do not reach each other's peer URLs";
        findings.mend("the endpoints name different leaders", how)?;
    }
    if ids(|status| status.version.clone()).len() > 1 {
        findings.mend("the members run different versions", "bring all to the same one")?;
    }
    let Some((_, members)) = statuses.first() else { return Ok(()) };
    let voters = members.iter().filter(|member| !member.is_learner).count();
    if voters > 1 && voters % 2 == 0 {
        let how =
            "an even number bears no more failures than one less: add a member, or remove one";
        findings.mend(format!("{voters} members vote"), how)?;
    }
    for member in members {
        if member.name.is_empty() {
            let how = match member.is_learner {
                true => "start it, or remove it",
                false => "start it, or remove it: until then it is missing from the majority",
            };
            findings.mend(format!("member {:x} was never started", member.id), how)?;
            continue;
        }
        for url in &member.peer_ur_ls {
            match reach(url).await {
                Ok(()) => findings.well(format!("{} is reached at {url}", member.name))?,
                Err(why) => findings.mend(
                    format!("{} is not reached at {url} ({why})", member.name),
                    "from this machine at least: start it, or look at the network between",
                )?,
            }
        }
    }
    Ok(())
}

async fn reach(url: &str) -> Result<(), String> {
    let address = resolve(url).await?;
    match tokio::time::timeout(CONNECT_WITHIN, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(go::io_error(&error)),
        Err(_) => Err("no answer".to_owned()),
    }
}

/// The first address of a URL, or of `host:port`.
async fn resolve(url: &str) -> Result<SocketAddr, String> {
    let place = url.split("://").nth(1).unwrap_or(url).trim_end_matches('/').to_owned();
    let resolved = tokio::task::spawn_blocking(move || {
        place.to_socket_addrs().map(|mut addresses| addresses.next())
    });
    let resolved = resolved.await.map_err(|error| error.to_string())?;
    resolved.map_err(|error| go::io_error(&error))?.ok_or_else(|| "it has no address".to_owned())
}
