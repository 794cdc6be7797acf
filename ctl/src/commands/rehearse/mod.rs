//! `rehearse`: a dry run of a take-over, while the etcd member keeps running.
//!
//! This process gets a snapshot, the later revisions and HashKV from etcd. The server binary (`local_etcd`)
//! converts the snapshot, replays etcd's WAL, and compares its own revisions and hash with etcd's.
//!
//! Invariants:
//! - It changes nothing in etcd, and none of its files.
//! - Any error that ends the command early is reported as a finding, so it never passes with a check skipped.

mod file;
mod flags;
mod report;

use std::cell::RefCell;
use std::fs;
use std::time::{Duration, Instant};

use instar_config::Config;
use instar_doctor::{Finding, not_checked};
use instar_etcd::rehearsal::{Change, EtcdFlags, Hash, Job, Reply, Round, Task};
use instar_storage::takeover::TakeoverDir;
use proto::etcdserverpb as pb;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::flags::Source;
use self::report::{Needs, Report};
use super::doctor::servers::Servers;
use super::doctor::take_over::{self, Caller, expected_pause, needed_disk_bytes};
use super::local_etcd::WOULD_BE_REFUSED;
use super::local_etcd::engine::{Engine, Warning, lack_of_room, require_room};
use super::rpc;
use super::snapshot::save::download;
use super::support::interrupts::Interrupts;
use super::support::revisions;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::failure::{self, Cause, Failure};
use crate::go;
use crate::output::Format;
use crate::settings::Settings;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The time for etcd's part of a round, which may hash its whole database.
const ROUND_TIMEOUT: Duration = Duration::from_secs(120);
/// The revisions that may wait for the replay, at about 150 bytes each.
const WAITING_CHANGES: usize = 1_000_000;

/// Why a rehearsal ends early.
struct Stopped(Finding);

impl From<Failure> for Stopped {
    fn from(Failure { message, hint, cause, .. }: Failure) -> Self {
        let hint = if cause == Cause::PermissionDenied {
            "pass a user with the root role in --user"
        } else {
            &hint
        };
        Self(not_checked("the rest", format!("{message}; {hint}").trim_end_matches("; ")))
    }
}

impl From<Reply> for Stopped {
    fn from(reply: Reply) -> Self {
        Self(match reply {
            Reply::Differs(how) => {
                Finding::Problem(how, "stay on etcd, and report this line with etcd's version")
            }
            Reply::Refused(why) => Finding::Problem(why, WOULD_BE_REFUSED),
            Reply::Failed(why) => not_checked("the rest", why),
            _ => not_checked("the rest", "instar is of another release than instarctl"),
        })
    }
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let mut settings = Settings::read(&mut invocation)?;
    let as_json = settings.output.format == Format::Json;
    let source = Source::choose(&invocation)?;
    if let Source::Process(process) = &source {
        err_line!("rehearsing for the etcd with {process}");
    }
    let mut report = Report::default();
    let flags = match source.flags(&invocation) {
        Ok(flags) => flags,
        Err(failure) => {
            report.findings.push(Stopped::from(failure).0);
            return report.print(as_json);
        }
    };
    let config = match flags.config() {
        Ok(config) => config.ok_or_else(|| Failure::arguments("those flags start no server"))?,
        Err(error) => {
            report.findings.push(Finding::Problem(error.to_string(), WOULD_BE_REFUSED));
            return report.print(as_json);
        }
    };
    if let Err(failure) = check_directory(&config) {
        report.findings.push(Stopped::from(failure).0);
        return report.print(as_json);
    }
    flags::connect_to_member(&invocation, &config, &mut settings)?;
    let (mut interrupts, mut hangup) = (Interrupts::install()?, signal(SignalKind::hangup())?);
    let parent = invocation.text("scratch-dir");
    let mut engine = Engine::start(parent.as_ref(), &invocation.text("server"))?;
    let scratch = engine.scratch();
    let servers = Servers { invocation: &invocation, settings: &settings };
    let mut rehearsal = Rehearsal { servers, engine: &mut engine, report: &mut report };
    let result = tokio::select! {
        biased;
        () = interrupts.next() => None,
        _ = hangup.recv() => None,
        result = rehearsal.run(&config, flags) => Some(result),
        failure = lack_of_room(&scratch) => Some(Err(failure.into())),
    };
    for Warning { text, may_fail_connections } in engine.stop().await? {
        if may_fail_connections {
            report.findings.push(not_checked("whether all members and clients can connect", text));
        } else {
            report.warnings.push(text);
        }
    }
    report.warnings.push(
        "after the take-over, a job that copies `member/snap/db` saves nothing: back up with `snapshot save`"
            .to_owned(),
    );
    match result {
        None => {
            return Err(Failure::new(
                failure::INTERRUPTED,
                "interrupted; the scratch files are removed",
            ));
        }
        Some(Err(Stopped(finding))) => report.findings.push(finding),
        Some(Ok(())) => {}
    }
    report.print(as_json)
}

fn check_directory(config: &Config) -> Result<(), Failure> {
    let shown = config.data_dir.to_string_lossy();
    let message = match fs::read_dir(&config.data_dir) {
        Ok(_) if TakeoverDir::is_needed(&config.data_dir, config.wal_dir.as_deref()) => {
            return Ok(());
        }
        Ok(_) => format!("{shown} is not a data directory of etcd"),
        Err(error) => go::path_error("open", &shown, &error),
    };
    Err(Failure::error(message)
        .with_hint("run this on the member's host, as etcd's user, and check --data-dir"))
}

struct Rehearsal<'a> {
    servers: Servers<'a>,
    engine: &'a mut Engine,
    report: &'a mut Report,
}

/// The member, and the revisions that it has sent since the last round.
struct Etcd {
    client: Client,
    changes: RefCell<Vec<Change>>,
    received: watch::Sender<i64>,
}

impl Rehearsal<'_> {
    async fn run(&mut self, config: &Config, flags: EtcdFlags) -> Result<(), Stopped> {
        let Servers { invocation, settings } = self.servers;
        let client =
            Client::connect(settings, Some(invocation.duration("command-timeout"))).await?;
        let status = rpc!(client, Read, maintenance.status(pb::StatusRequest {}))?;
        let members =
            rpc!(client, Read, cluster.member_list(pb::MemberListRequest::default()))?.members;
        let in_use = status.db_size_in_use.unsigned_abs();
        require_room(
            &self.engine.scratch(),
            status.db_size.unsigned_abs() + needed_disk_bytes(in_use),
        )?;
        let member_id = status.header.unwrap_or_default().member_id;
        let member = members.iter().find(|it| it.id == member_id).cloned().unwrap_or_default();
        self.report.findings.extend(flags::mismatch(&flags, config, &member));
        let machine = invocation.is_given("machine").then(|| invocation.text("machine").into());
        let task = Task::Convert { member_id, machine };
        let job = Job { flags, scratch: self.engine.scratch(), task };
        let endpoint = [(settings.endpoints[0].as_str(), status)];
        let files = (&*config.data_dir, config.wal_dir.as_deref());
        // A single member never forwards.
        let has_certificate_users = config.security.clients.authenticates_clients
            && members.len() > 1
            && !invocation.flag("allow-certificate-users");
        let caller = Caller::Rehearsal { has_certificate_users };
        let found =
            take_over::check(self.servers, Some(&client), &endpoint, &members, files, caller).await;
        self.report.findings.extend(found);

        client.restart_timeout(invocation.duration("command-timeout"));
        let received = watch::Sender::new(revisions::current(&client).await?);
        let etcd =
            Etcd { client: client.without_deadline(), changes: RefCell::default(), received };
        let compared = async {
            let revision = self.convert(&etcd.client, &job).await?;
            self.replay(&etcd, revision).await?;
            self.report.needs = Some(Needs {
                pause: expected_pause(in_use),
                disk_bytes: needed_disk_bytes(in_use),
                memory_bytes: self.engine.peak_memory_bytes(),
            });
            Ok(())
        };
        tokio::select! {
            failure = etcd.watch() => Err(failure.into()),
            result = compared => result,
        }
    }

    /// Returns the snapshot's revision.
    async fn convert(&mut self, client: &Client, job: &Job) -> Result<u64, Stopped> {
        err_line!("saving a snapshot in {}", job.scratch.display());
        let (bytes, _) = download(
            client,
            &mut instar_storage::create_private(&job.scratch.join("db")).map_err(Failure::from)?,
        )
        .await?;
        err_line!("converting {}", go::size(bytes));
        let began = Instant::now();
        let revision = match self.engine.ask(serde_json::to_string(job)).await? {
            Reply::Converted { revision } => revision,
            other => return Err(other.into()),
        };
        let took = began.elapsed();
        self.report.findings.extend([
            Finding::Ok("Instar accepts the flags, the certificates and this host".to_owned()),
            Finding::Ok(format!("converted revision {revision} in {took:.1?}, at a low priority")),
        ]);
        Ok(revision)
    }

    async fn replay(&mut self, etcd: &Etcd, first_revision: u64) -> Result<(), Stopped> {
        let (period, began) = (self.servers.invocation.duration("for"), Instant::now());
        err_line!("replaying etcd's writes for {}", go::duration(period));
        let mut reported = began;
        let Hash { revision, hash, .. } = loop {
            sleep(ROUND_INTERVAL.min(period.saturating_sub(began.elapsed()))).await;
            let round = timeout(ROUND_TIMEOUT, etcd.round(began.elapsed() >= period)).await;
            let round = round.map_err(|_| Failure::error("etcd has stopped responding"))??;
            match self.engine.ask(serde_json::to_string(&round)).await? {
                Reply::Replayed { requests } => self.report.requests = requests,
                other => return Err(other.into()),
            }
            if let Some(hash) = round.hash {
                break hash;
            }
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                let left = Duration::from_secs(period.saturating_sub(began.elapsed()).as_secs());
                err_line!("{} requests agree, {} left", self.report.requests, go::duration(left));
            }
        };
        let count = self.report.requests;
        self.report.findings.extend([
            // A health check puts a request into the WAL too.
            if revision == first_revision {
                not_checked(
                    "write requests",
                    "etcd received no writes; rehearse while its clients write",
                )
            } else {
                Finding::Ok(format!(
                    "replayed {count} write requests, and each revision equals etcd's"
                ))
            },
            Finding::Ok(format!("HashKV at revision {revision} is {hash}, as in etcd")),
        ]);
        Ok(())
    }
}

impl Etcd {
    async fn watch(&self) -> Failure {
        let last = *self.received.borrow();
        let Err(failure) = revisions::follow(&self.client, last, async |revision, events| {
            let mut changes = self.changes.borrow_mut();
            if changes.len() == WAITING_CHANGES {
                return Err(Failure::error("the replay cannot keep up at its low priority"));
            }
            changes
                .push(Change::of(revision.unsigned_abs(), events.into_iter().flat_map(|it| it.kv)));
            self.received.send_replace(revision);
            Ok(())
        })
        .await;
        failure
    }

    /// The order of the requests gives the guarantees that [`Round`] states.
    async fn round(&self, with_hash: bool) -> Result<Round, Failure> {
        let mut hash = None;
        if with_hash {
            let found = rpc!(self.client, Read, maintenance.hash_kv(pb::HashKvRequest::default()))?;
            let revision = found.header.unwrap_or_default().revision.unsigned_abs();
            hash =
                Some(Hash { revision, compact_revision: found.compact_revision, hash: found.hash });
        }
        let revision = revisions::current(&self.client).await?.unsigned_abs();
        let index = rpc!(self.client, Read, maintenance.status(pb::StatusRequest {}))?.raft_index;
        let latest = revisions::current(&self.client).await?;
        // etcd reports the term of the last entry that it has applied.
        let term = rpc!(self.client, Read, maintenance.status(pb::StatusRequest {}))?.raft_term;
        // Cannot fail: `self` holds the sender.
        drop(self.received.subscribe().wait_for(|it| *it >= latest).await);
        Ok(Round { term, index, revision, changes: self.changes.take(), hash })
    }
}
