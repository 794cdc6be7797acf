//! `migrate`: copies a live cluster to a new one, revision by revision.
//!
//! 1. With `--data-dir`, restores a snapshot of the old cluster into the new cluster's data
//!    directories.
//! 2. Once the new cluster is up, replays every later revision there under the same revision number
//!    (`replay`).
//! 3. When it has caught up, verifies that both clusters hold the same data (`comparison`).
//! 4. Keeps replaying until the clients are switched over, then reports how long ago the last write
//!    was.
//!
//! An expiring lease deletes its keys in a revision of its own, so the new cluster's leases are
//! renewed from the start (`leases`).
//!
//! The command resumes from the new cluster's revision. It can be stopped and restarted as long as
//! no lease expires in between. Nothing else may write to the new cluster until the clients are
//! switched over.
//!
//! Users, roles and the auth setting are copied only by the snapshot, because changes to them
//! create no revision. Later changes must be repeated on the new cluster; the command warns of this
//! at the end.

mod comparison;
mod leases;
mod replay;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_etcd::backup::ExtraSelection;
use instar_storage::NewMember;
use proto::etcdserverpb as pb;
use tempfile::TempPath;

use self::leases::LeaseMirror;
use self::replay::{Replayer, START_OVER};
use super::rpc;
use super::snapshot::restore::{self, RestoreOptions};
use super::snapshot::save::save_to;
use super::support::interrupts::Interrupts;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::failure::{self, Failure};
use crate::go;
use crate::output::line;
use crate::settings::Settings;

/// The new cluster counts as caught up if it lags by no more than this.
const LAG_MAX: Duration = Duration::from_secs(1);
/// The interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The old cluster's clients count as stopped after this long without a write.
const QUIET_PERIOD: Duration = Duration::from_millis(200);

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let [destination] = invocation.arguments.clone().try_into().map_err(|_| {
        Failure::arguments("migrate takes one argument: the endpoints of the new cluster")
    })?;
    let settings = Settings::read(&mut invocation)?;
    let old = old_cluster(&settings, invocation.duration("command-timeout")).await?;
    if !invocation.text("data-dir").is_empty() {
        create_data_dirs(&invocation, &settings).await?;
    }
    let new = wait_for_cluster(&new_cluster(&settings, &destination), invocation.duration("wait"))
        .await?;
    let leases = LeaseMirror::load(&old, &new).await?;
    let replayer = Replayer::new(&old, &new, &leases, start_revision(&old, &new).await?);
    let replayed = || replayer.revision();
    let keeps_users = !invocation.flag("drop-auth");
    let migration =
        Migration { old: &old, new: &new, leases: &leases, replayer: &replayer, keeps_users };
    // The first three run until they fail. `supervise` returns when the migration is complete.
    tokio::select! {
        result = replayer.run() => result,
        result = leases.renew() => result,
        result = leases.follow(&replayed) => result,
        result = migration.supervise(invocation.flag("until-level")) => result,
    }
}

/// Connects to the old cluster. It must respond within the command timeout before anything is
/// created. Later requests have no deadline.
async fn old_cluster(settings: &Settings, timeout: Duration) -> Result<Client, Failure> {
    let connected = async {
        let client = Client::connect(settings, Some(timeout)).await?;
        revision(&client).await?;
        Ok::<_, Failure>(client.without_deadline())
    };
    connected.await.map_err(|failure| {
        let hint = match failure.hint.as_str() {
            "" => "pass its members in --endpoints; a majority of them must be running".to_owned(),
            hint => hint.to_owned(),
        };
        let endpoints = settings.endpoints.join(", ");
        let failure = failure.map(|why| format!("the old cluster at {endpoints}: {why}"));
        failure.with_hint(hint)
    })
}

/// Creates the new cluster's data directories. `{name}` in the path expands to each member's name.
async fn create_data_dirs(invocation: &Invocation, settings: &Settings) -> Result<(), Failure> {
    let pattern = invocation.text("data-dir");
    let members = restore::members(invocation)?;
    if members.len() > 1 && !pattern.contains("{name}") {
        return Err(Failure::arguments(
            "--data-dir must contain {name} if there are several members",
        ));
    }
    let Some(first) = members.first() else { return Ok(()) };
    // Beside a real data directory, because `{name}` may also name a parent, such as a volume.
    let file = format!("{}.migration.snapshot", pattern.replace("{name}", &first.name));
    let part = format!("{file}.part");
    // Both files hold all keys, so they are deleted even if the migration fails.
    let _part = TempPath::try_from_path(&part)?;
    let snapshot = TempPath::try_from_path(&file)?;
    save_to(settings, None, None, &part, &file).await?;
    let without_authentication = invocation.flag("drop-auth");
    // A module could reject or add to the replayed writes, and the clusters would diverge.
    let extra_buckets = ExtraSelection::None;
    let options = RestoreOptions {
        bump: 0,
        bump_ms: 0,
        without_hash: false,
        without_authentication,
        extra_buckets,
    };
    let data_dirs: Vec<PathBuf> =
        members.iter().map(|member| pattern.replace("{name}", &member.name).into()).collect();
    let new = members.iter().zip(&data_dirs);
    let new = new.map(|(member, data_dir)| NewMember { data_dir, member_id: member.member_id });
    restore::make(&file, Ok, &first.initial_cluster, &new.collect::<Vec<_>>(), options)?;
    for (member, data_dir) in members.iter().zip(&data_dirs) {
        line(format!("created {}: start {} with it now", data_dir.display(), member.name))?;
    }
    Ok(snapshot.close()?)
}

/// Returns the settings for the new cluster. It uses TLS only if an endpoint's scheme says so,
/// because the TLS flags are meant for the old cluster. The credentials are the same: it has the
/// old cluster's users, or none.
fn new_cluster(settings: &Settings, destination: &str) -> Settings {
    let endpoints = destination.split(',').map(|endpoint| match endpoint.trim() {
        endpoint if endpoint.contains(":/") => endpoint.to_owned(),
        endpoint => format!("http://{endpoint}"),
    });
    Settings { endpoints: endpoints.collect(), ..settings.clone() }
}

/// Waits for the new cluster to start.
async fn wait_for_cluster(settings: &Settings, wait: Duration) -> Result<Client, Failure> {
    let reached = tokio::time::timeout(wait, Client::connect(settings, None)).await;
    reached.map_err(|_| {
        let endpoints = settings.endpoints.join(", ");
        let wait = go::duration(wait);
        Failure::error(format!("the new cluster did not respond at {endpoints} within {wait}"))
            .with_hint("start its members, and run this again without --data-dir")
    })?
}

/// Returns the new cluster's revision, which must not be ahead of the old one's.
async fn start_revision(old: &Client, new: &Client) -> Result<i64, Failure> {
    let new_revision = revision(new).await?;
    let old_revision = revision(old).await?;
    if new_revision > old_revision {
        let message =
            format!("the new cluster is at revision {new_revision}, the old one at {old_revision}");
        let why = "another client wrote to the new cluster, or its leases expired";
        return Err(Failure::error(message).with_hint(format!("{why}: {START_OVER}")));
    }
    Ok(new_revision)
}

/// Tracks how far the new cluster has caught up, and guides the operator through the switch.
struct Migration<'a> {
    old: &'a Client,
    new: &'a Client,
    leases: &'a LeaseMirror<'a>,
    replayer: &'a Replayer<'a>,
    /// Whether the old cluster's users are meant to be copied.
    keeps_users: bool,
}

impl Migration<'_> {
    /// Reports progress, and returns when the clients can be switched over. Without
    /// `--until-level`, the operator decides when.
    async fn supervise(&self, until_synced: bool) -> Result<(), Failure> {
        let began = Instant::now();
        let first = self.replayer.revision();
        let synced = self.sync_and_verify().await?;
        let took = go::duration(began.elapsed());
        line(format!(
            "in sync at revision {synced}: {} revisions replayed in {took}",
            synced - first
        ))?;
        if until_synced {
            while !self.is_final().await? {}
            return self.finish().await;
        }
        line("HashKV matches. Still replaying writes and renewing the new cluster's leases.")?;
        line(
            "To switch over: stop the clients, press Ctrl-C, then start them on the new cluster.",
        )?;
        self.until_switched().await
    }

    /// Runs until the operator interrupts, then checks whether the clients can be switched over.
    async fn until_switched(&self) -> Result<(), Failure> {
        let mut interrupts = Interrupts::install()?;
        let mut warned = false;
        loop {
            tokio::select! {
                () = interrupts.next() => {}
                failed = self.report_progress() => return failed,
            }
            let is_final = tokio::select! {
                () = interrupts.next() => false,
                is_final = self.is_final() => is_final?,
            };
            if is_final {
                return self.finish().await;
            }
            // A second interrupt exits in any case.
            if warned {
                let message =
                    format!("the old cluster is ahead of revision {}", self.replayer.revision());
                let hint = "run this again right away, without --data-dir, before leases expire";
                return Err(Failure::new(failure::INTERRUPTED, message).with_hint(hint));
            }
            line(
                "The old cluster is still receiving writes. Stop its clients, then interrupt again.",
            )?;
            warned = true;
        }
    }

    async fn finish(&self) -> Result<(), Failure> {
        let pause = Duration::from_millis(self.replayer.since_last_write().as_millis() as u64);
        let at = self.replayer.revision();
        let pause = go::duration(pause);
        line(format!(
            "Both clusters are at revision {at} with the same HashKV. The last write was {pause} \
             ago."
        ))?;
        if self.keeps_users && auth_status(self.old).await? != auth_status(self.new).await? {
            line("Users or roles of the old cluster have changed since the snapshot:")?;
            line("make the same changes on the new cluster before you switch the clients over.")?;
        }
        line("Switch the clients over now: from here on they must renew their own leases.")
    }

    /// Periodically prints the current revision, if it has changed.
    async fn report_progress(&self) -> Result<(), Failure> {
        let mut reported = self.replayer.revision();
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let synced = self.catch_up().await?;
            if synced != reported {
                line(format!("in sync at revision {synced}"))?;
                reported = synced;
            }
        }
    }

    /// Waits until the new cluster has caught up, and returns the revision it reached.
    async fn catch_up(&self) -> Result<i64, Failure> {
        let mut reported: Option<Instant> = None;
        loop {
            let goal = revision(self.old).await?;
            let reached = self.replayer.wait_for(goal);
            if tokio::time::timeout(LAG_MAX, reached).await.is_ok() {
                return Ok(goal);
            }
            if reported.is_none_or(|reported| reported.elapsed() >= PROGRESS_INTERVAL) {
                let at = self.replayer.revision();
                line(format!("at revision {at}, {} behind the old cluster", goal - at))?;
                reported = Some(Instant::now());
            }
        }
    }

    /// Catches up and verifies that both clusters match. Returns the verified revision.
    async fn sync_and_verify(&self) -> Result<i64, Failure> {
        loop {
            let synced = self.catch_up().await?;
            match comparison::compare(self.old, self.new, synced).await {
                // A client compacted past this revision. Retry at a later one.
                Err(failure) if failure.message.ends_with("revision has been compacted") => {}
                compared => return compared.map(|()| synced),
            }
        }
    }

    /// Whether writes to the old cluster have stopped and the new cluster has all of them.
    async fn is_final(&self) -> Result<bool, Failure> {
        // This comes first, because the replay may never catch up with clients that still write.
        let last = revision(self.old).await?;
        tokio::time::sleep(QUIET_PERIOD).await;
        if revision(self.old).await? != last {
            return Ok(false);
        }
        self.catch_up().await?;
        self.leases.sync(&|| self.replayer.revision()).await?;
        let agreed = self.sync_and_verify().await?;
        Ok(revision(self.old).await? == agreed)
    }
}

/// Reads a cluster's revision with a linearizable request.
async fn revision(client: &Client) -> Result<i64, Failure> {
    let request =
        pb::RangeRequest { key: Bytes::from_static(b"\0"), count_only: true, ..Default::default() };
    let response = rpc!(client, Read, kv.range(request))?;
    Ok(response.header.map_or(0, |header| header.revision))
}

/// Returns whether authentication is enabled, and the auth revision.
async fn auth_status(client: &Client) -> Result<(bool, u64), Failure> {
    let status = rpc!(client, Read, auth.auth_status(pb::AuthStatusRequest {}))?;
    Ok((status.enabled, status.auth_revision))
}
