//! `migrate`: takes a running cluster to a new one, revision by revision.
//!
//! 1. With `--data-dir`: a snapshot of the old cluster, restored into the data directories of the new one.
//! 2. When the new cluster serves: every revision since, replayed there as the same revision (`replay`).
//! 3. Level: the new cluster has what the old one had a moment ago, and both are the same (`comparison`).
//! 4. It stays until the clients are switched over, and then says how long ago the last write was. Leases run out where
//!    nobody renews them, and take keys along in revisions of their own: so the new cluster's are renewed from its first
//!    moment on (`leases`).
//!
//! It begins where the new cluster is, so it may be ended and begun again, as long as no lease runs out in between.
//! Nothing else may write to the new cluster until the clients are there.
//!
//! Users, roles, and whether authentication is on come with the snapshot. No revision tells of them: what changes later has
//! to be changed on the new cluster as well, which is said at the end.

mod comparison;
mod leases;
mod replay;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_storage::NewMember;
use proto::etcdserverpb as pb;
use tokio::sync::watch;

use super::offline::restore::{self, Kept};
use super::support::interrupts::Interrupts;
use super::{ask, snapshot};
use crate::backup::Wanted;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::failure::{self, Failure};
use crate::go;
use crate::output::line;
use crate::settings::Settings;

/// Level is who is no further behind than this.
const LEVEL_WITHIN: Duration = Duration::from_secs(1);
/// How often it tells how far it is.
const TELL_EVERY: Duration = Duration::from_secs(10);
/// How long the old cluster is not written to before that is taken for the end of its clients.
const QUIET: Duration = Duration::from_millis(200);

const BEGIN_ANEW: &str = "begin anew, with new data directories";

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let [destination] = invocation.arguments.clone().try_into().map_err(|_| {
        Failure::arguments("migrate takes one argument: the endpoints of the new cluster")
    })?;
    let settings = Settings::read(&mut invocation)?;
    let old = old_cluster(&settings, invocation.duration("command-timeout")).await?;
    if !invocation.text("data-dir").is_empty() {
        make_members(&invocation, &settings).await?;
    }
    let new = reach(&new_cluster(&settings, &destination), invocation.duration("wait")).await?;
    let mut migration = Migration::begin(old, new).await?;
    migration.keeps_users = !invocation.flag("drop-auth");
    // Each goes on until it fails; the guide knows when it is over.
    tokio::select! {
        ended = migration.replay() => ended,
        ended = migration.renew_leases() => ended,
        ended = migration.follow_leases() => ended,
        ended = migration.guide(invocation.flag("until-level")) => ended,
    }
}

/// The cluster to be left. Before anything is made, it has to answer within the time of a command; later it has all the
/// time that it needs.
async fn old_cluster(settings: &Settings, timeout: Duration) -> Result<Client, Failure> {
    let answered = async {
        let client = Client::connect(settings, Some(timeout)).await?;
        revision(&client).await?;
        Ok::<_, Failure>(client.patient())
    };
    answered.await.map_err(|failure| {
        let hint = match failure.hint.as_str() {
            "" => "--endpoints names its members, of which a majority has to run".to_owned(),
            hint => hint.to_owned(),
        };
        let endpoints = settings.endpoints.join(", ");
        let failure = failure.map(|why| format!("the old cluster at {endpoints}: {why}"));
        failure.with_hint(hint)
    })
}

/// The data directories of the new cluster; `{name}` in the path stands for a member's name.
async fn make_members(invocation: &Invocation, settings: &Settings) -> Result<(), Failure> {
    let pattern = invocation.text("data-dir");
    let members = restore::members(invocation)?;
    if members.len() > 1 && !pattern.contains("{name}") {
        return Err(Failure::arguments(
            "--data-dir needs {name} in it, if there are several members",
        ));
    }
    let file = format!("{}.snapshot", pattern.replace("{name}", "migration"));
    snapshot::save_to(settings, None, &format!("{file}.part"), &file).await?;
    let without_authentication = invocation.flag("drop-auth");
    // A module would reject or add to the writes that are replayed, and the new cluster would be no copy.
    let extra_buckets = Wanted::None;
    let kept = Kept { bump: 0, without_hash: false, without_authentication, extra_buckets };
    let data_dirs: Vec<PathBuf> =
        members.iter().map(|member| pattern.replace("{name}", &member.name).into()).collect();
    let new = members.iter().zip(&data_dirs);
    let new = new.map(|(member, data_dir)| NewMember { data_dir, member_id: member.member_id });
    let Some(first) = members.first() else { return Ok(()) };
    restore::make(Path::new(&file), &first.initial_cluster, &new.collect::<Vec<_>>(), kept)?;
    for (member, data_dir) in members.iter().zip(&data_dirs) {
        line(format!("made {}: start {} on it now", data_dir.display(), member.name))?;
    }
    Ok(std::fs::remove_file(&file)?)
}

/// How the new cluster is reached: by TLS only where an endpoint says so, as the flags are for the old one. Who asks is the
/// same: it has the old one's users, or none at all.
fn new_cluster(settings: &Settings, destination: &str) -> Settings {
    let endpoints = destination.split(',').map(|endpoint| match endpoint.trim() {
        endpoint if endpoint.contains(":/") => endpoint.to_owned(),
        endpoint => format!("http://{endpoint}"),
    });
    Settings { endpoints: endpoints.collect(), ..settings.clone() }
}

/// Waits for a cluster that is about to be started.
async fn reach(settings: &Settings, wait: Duration) -> Result<Client, Failure> {
    let reached = tokio::time::timeout(wait, Client::connect(settings, None)).await;
    reached.map_err(|_| {
        let (endpoints, wait) = (settings.endpoints.join(", "), go::duration(wait));
        Failure::error(format!("the new cluster does not answer at {endpoints} after {wait}"))
            .with_hint("start its members, and run this again without --data-dir")
    })?
}

struct Migration {
    old: Client,
    new: Client,
    /// Up to which the new cluster has everything.
    revision: watch::Sender<i64>,
    /// When the old cluster's latest revision came.
    written: Cell<Instant>,
    /// The leases that the new cluster has.
    leases: RefCell<BTreeSet<i64>>,
    /// Whether the new cluster is to have the old one's users.
    keeps_users: bool,
}

impl Migration {
    async fn begin(old: Client, new: Client) -> Result<Self, Failure> {
        let listed = ask!(new, Reading, lease.lease_leases(pb::LeaseLeasesRequest {}))?;
        let leases = listed.leases.iter().map(|lease| lease.id).collect();
        let there = revision(&new).await?;
        let here = revision(&old).await?;
        if there > here {
            let message = format!("the new cluster is at revision {there}, the old one at {here}");
            let why = "something has written to the new one, or its leases ran out unrenewed";
            return Err(Failure::error(message).with_hint(format!("{why}: {BEGIN_ANEW}")));
        }
        Ok(Self {
            old,
            new,
            revision: watch::Sender::new(there),
            written: Cell::new(Instant::now()),
            leases: RefCell::new(leases),
            keeps_users: true,
        })
    }

    fn at(&self) -> i64 {
        *self.revision.borrow()
    }

    /// Tells how far it is; ends when the clients can be switched over, which is for a person to say.
    async fn guide(&self, until_level: bool) -> Result<(), Failure> {
        let (began, first) = (Instant::now(), self.at());
        let level = self.agree().await?;
        let took = go::duration(began.elapsed());
        line(format!("level at revision {level}: {} replayed, {took}", level - first))?;
        if until_level {
            while !self.is_final().await? {}
            return self.end().await;
        }
        line(
            "HashKV is the same on both sides. This goes on, and keeps the new cluster's leases.",
        )?;
        line(
            "To switch: stop the clients, interrupt this (Ctrl-C), start them on the new cluster.",
        )?;
        self.until_switched().await
    }

    /// Goes on until a person interrupts it, which asks whether the clients can be switched over.
    async fn until_switched(&self) -> Result<(), Failure> {
        let mut interrupts = Interrupts::begin()?;
        let mut is_told = false;
        loop {
            tokio::select! {
                () = interrupts.next() => {}
                failed = self.tell() => return failed,
            }
            let is_final = tokio::select! {
                () = interrupts.next() => false,
                is_final = self.is_final() => is_final?,
            };
            if is_final {
                return self.end().await;
            }
            // Whoever insists is let go.
            if is_told {
                let message = format!("the old cluster is ahead of revision {}", self.at());
                let hint = "run this again at once, without --data-dir: leases run out meanwhile";
                return Err(Failure::new(failure::INTERRUPTED, message).with_hint(hint));
            }
            line("Not yet: the old cluster is written to. Stop its clients, and interrupt again.")?;
            is_told = true;
        }
    }

    async fn end(&self) -> Result<(), Failure> {
        let pause = Duration::from_millis(self.written.get().elapsed().as_millis() as u64);
        let (at, pause) = (self.at(), go::duration(pause));
        line(format!(
            "Both have revision {at}, and the same HashKV. The last write came {pause} ago."
        ))?;
        if self.keeps_users && users(&self.old).await? != users(&self.new).await? {
            line("Users or roles of the old cluster have changed since its snapshot:")?;
            line("change them on the new one, too, before clients are there.")?;
        }
        line("Switch the clients over now: they renew their leases themselves from here on.")
    }

    /// Says now and then where it is, if that has changed.
    async fn tell(&self) -> Result<(), Failure> {
        let mut told = self.at();
        loop {
            tokio::time::sleep(TELL_EVERY).await;
            let level = self.catch_up().await?;
            if level != told {
                line(format!("level at revision {level}"))?;
                told = level;
            }
        }
    }

    /// Waits until the new cluster has what the old one had a moment ago; returns that revision.
    async fn catch_up(&self) -> Result<i64, Failure> {
        let mut told: Option<Instant> = None;
        loop {
            let goal = revision(&self.old).await?;
            let mut revisions = self.revision.subscribe();
            let reached = revisions.wait_for(|revision| *revision >= goal);
            if tokio::time::timeout(LEVEL_WITHIN, reached).await.is_ok() {
                return Ok(goal);
            }
            if told.is_none_or(|told| told.elapsed() >= TELL_EVERY) {
                let at = self.at();
                line(format!("at revision {at}, {} behind the old cluster", goal - at))?;
                told = Some(Instant::now());
            }
        }
    }

    /// Catches up, and makes sure that both are the same at the revision that is returned.
    async fn agree(&self) -> Result<i64, Failure> {
        loop {
            let level = self.catch_up().await?;
            match self.compare(level).await {
                // Somebody compacts at the latest revision: there is a later one by now.
                Err(failure) if failure.message.ends_with("revision has been compacted") => {}
                compared => return compared.map(|()| level),
            }
        }
    }

    /// Whether the old cluster's clients have ended, and the new one has all that they wrote.
    async fn is_final(&self) -> Result<bool, Failure> {
        let level = self.catch_up().await?;
        tokio::time::sleep(QUIET).await;
        if revision(&self.old).await? != level {
            return Ok(false);
        }
        self.make_leases_equal().await?;
        let agreed = self.agree().await?;
        Ok(revision(&self.old).await? == agreed)
    }
}

/// A cluster's revision, as a majority confirms it.
async fn revision(client: &Client) -> Result<i64, Failure> {
    let request =
        pb::RangeRequest { key: Bytes::from_static(b"\0"), count_only: true, ..Default::default() };
    let answer = ask!(client, Reading, kv.range(request))?;
    Ok(answer.header.map_or(0, |header| header.revision))
}

/// Whether authentication is on, and a number that every change of users and roles counts up.
async fn users(client: &Client) -> Result<(bool, u64), Failure> {
    let status = ask!(client, Reading, auth.auth_status(pb::AuthStatusRequest {}))?;
    Ok((status.enabled, status.auth_revision))
}
