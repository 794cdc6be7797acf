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
//! A lease that expired on the new cluster would delete its keys in a revision that the old cluster
//! lacks. `migrate` therefore renews the new cluster's leases from the start (`renewal`, `keeper`),
//! and grants and revokes them to match the old cluster (`leases`).
//!
//! A *standby* is a new cluster that `migrate` keeps in sync. To *promote* it is to mark it
//! permanently as independent, so that clients can write to it.
//!
//! The command resumes from the new cluster's revision. It can be stopped and restarted as long as
//! no lease expires in between. Nothing else may write to the new cluster until the clients are
//! switched over.
//!
//! Invariants:
//! - No key, compaction or user is written before the new cluster is proved to be an unchanged copy.
//! - Nothing is written to a promoted cluster (`records`, `fence`).
//!
//! Compactions, users and roles create no revision, and are polled (`supervisor`, `users`). Modules and tenants'
//! limits are not copied (`left_behind`). Either cluster may run etcd.
//!
//! The proof of an unchanged copy is HashKV at the new cluster's revision. If the clusters are compacted to different
//! revisions, the command compares all keys and values, which takes longer. It also does so for etcd 3.4 and early
//! releases of 3.5 while they are at the revision of their last compaction, for which they have no HashKV. Its output
//! still says HashKV.
//!
//! Rare cases with leases:
//!
//! - After a restart, `migrate` revokes no lease until the old cluster gets a write, in case the operator has swapped
//!   the two clusters' endpoints. Until then, a lease without keys that is revoked on the old cluster just expires on
//!   the new one.
//! - If a client revokes a lease and grants the same ID again within a second, or while `migrate` is down, the copy can
//!   keep the earlier TTL.
//! - If `migrate` is killed while it copies, and restarts while the old cluster is down, it cannot tell whether it or a
//!   client wrote the new cluster's last revision. It assumes that no client did, and renews leases until the next
//!   write.

mod comparison;
mod expiries;
mod fence;
mod keeper;
mod leases;
mod left_behind;
mod link;
mod metrics;
mod monitor;
mod new_cluster;
mod promote;
mod records;
mod renewal;
mod replay;
mod retry;
mod revision;
mod status;
mod supervisor;
mod users;

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use instar_etcd::backup::ExtraSelection;
use instar_storage::NewMember;
use tempfile::TempPath;

use self::fence::Fence;
use self::keeper::{Keeper, Role};
use self::leases::LeaseMirror;
use self::left_behind::LeftBehind;
pub use self::promote::promote;
use self::records::Ending;
use self::renewal::Renewer;
use self::replay::Replayer;
use self::retry::{poll, retried};
use self::status::Status;
use self::supervisor::Migration;
use self::users::{UserMirror, Users};
use super::snapshot::restore::{self, RestoreOptions};
use super::snapshot::save::save_to;
use super::support::interrupts::Interrupts;
use super::support::revisions;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::failure::{self, Failure};
use crate::go;
use crate::output::line;
use crate::settings::{Settings, authority, is_socket};

const SETTLE_TIME: Duration = Duration::from_millis(500);

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    // Without a handler, systemd would count death by SIGINT or SIGTERM as a success.
    let (mut interrupts, may_switch) = (Interrupts::install()?, Cell::new(false));
    let too_early = async {
        interrupts.next().await;
        if may_switch.get() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        () = too_early => {
            let message = "interrupted before a switch was possible, so nothing is promoted";
            let hint = "run this again right away, before leases expire; omit --data-dir if the \
                        directories exist";
            Err(Failure::new(failure::INTERRUPTED, message).with_hint(hint))
        }
        result = Box::pin(migrate(invocation, &may_switch)) => result,
    }
}

/// Sets `may_switch` once an interrupt begins the switch.
async fn migrate(mut invocation: Invocation, may_switch: &Cell<bool>) -> Result<(), Failure> {
    let [destination] = invocation.arguments.clone().try_into().map_err(|_| {
        Failure::arguments("migrate takes one argument: the endpoints of the new cluster")
    })?;
    check_flags(&invocation)?;
    let old = Settings::read(&mut invocation)?;
    let new = new_cluster::settings(&old, &destination);
    let is_old = |new: &&String| {
        !is_socket(new) && old.endpoints.iter().any(|old| authority(old) == authority(new))
    };
    if let Some(both) = new.endpoints.iter().find(is_old) {
        return Err(Failure::arguments(format!(
            "{both} is also in --endpoints, which names the old cluster"
        )));
    }
    let listener = metrics::listen(&invocation.text("listen-metrics")).await?;
    if !invocation.text("data-dir").is_empty() {
        old_cluster(&old, invocation.duration("command-timeout")).await?;
        create_data_dirs(&invocation, &old).await?;
    }
    let renewer = &Renewer::default();
    let role = if invocation.flag("renew-only") { Role::RenewOnly } else { Role::Replay };
    let verify_every = (role == Role::Replay).then(|| invocation.duration("verify-every"));
    let status = &Status::new(renewer, verify_every);
    let mut keeper = Keeper::new(&old, &new, renewer, role);
    if !invocation.text("data-dir").is_empty() {
        keeper.note_created();
    }
    let work = async {
        if role == Role::RenewOnly {
            let Err(failure) = keeper.run().await;
            return Err(failure);
        }
        let copy = tokio::select! {
            Err(failure) = keeper.run() => return Err(failure),
            copy = ProvedCopy::find(&invocation, &old, &new) => copy?,
        };
        copy.follow(&invocation, renewer, status, may_switch).await
    };
    tokio::select! {
        never = renewer.run(&new) => match never {},
        never = monitor::run(&old, &new, status) => match never {},
        never = metrics::serve(listener, status) => match never {},
        result = work => result,
    }
}

fn check_flags(invocation: &Invocation) -> Result<(), Failure> {
    let exclusive = [
        ("drop-auth", "follow-auth"),
        ("renew-only", "follow-auth"),
        ("renew-only", "until-level"),
    ];
    let is_set = |name| invocation.is_given(name) && invocation.flag(name);
    if let Some((one, other)) =
        exclusive.into_iter().find(|(one, other)| is_set(*one) && is_set(*other))
    {
        return Err(Failure::arguments(format!("give only one of --{one} and --{other}")));
    }
    if invocation.flag("renew-only") && !invocation.text("data-dir").is_empty() {
        return Err(Failure::arguments("give only one of --renew-only and --data-dir"));
    }
    Ok(())
}

/// The new cluster is not promoted, and equals the old one at `revision`, which is its latest.
struct ProvedCopy {
    old: Client,
    new: Client,
    revision: i64,
    is_etcd: bool,
}

impl ProvedCopy {
    /// Connects to both clusters and checks the preconditions. Writes nothing.
    async fn find(
        invocation: &Invocation,
        old: &Settings,
        new: &Settings,
    ) -> Result<Self, Failure> {
        let (old, new) = if invocation.flag("keep-waiting") {
            let connect = async |it| retried(async || Client::connect(it, None).await).await;
            (connect(old).await?, connect(new).await?)
        } else {
            let old = old_cluster(old, invocation.duration("command-timeout")).await?;
            (old, wait_for_cluster(new, invocation.duration("wait")).await?)
        };
        Fence::new(&new).check().await?;
        let mut revision = 0;
        // The requests of a run that was killed may still be in flight.
        while revision != revisions::current(&new).await? {
            revision = comparison::revision_of_copy(&old, &new).await?;
            tokio::time::sleep(SETTLE_TIME).await;
        }
        comparison::prove_copy(&old, &new, revision).await?;
        let on_new = left_behind::modules(&new).await?;
        left_behind::check_none_enabled(on_new.as_deref().unwrap_or_default())?;
        Ok(Self { old, new, revision, is_etcd: on_new.is_none() })
    }

    /// Returns when the migration is complete.
    async fn follow(
        &self,
        invocation: &Invocation,
        renewer: &Renewer,
        status: &Status<'_>,
        may_switch: &Cell<bool>,
    ) -> Result<(), Failure> {
        let Self { old, new, .. } = self;
        let fence = &Fence::new(new);
        let leases = &LeaseMirror::load(old, new, fence, renewer).await?;
        let records = fence.check().await?;
        retried(async || records.remove_inherited(new).await).await?;
        retried(async || records.record_copy(new).await).await?;
        retried(async || records.set_ending(new, Ending::Unrecorded).await).await?;
        let replayer = &Replayer::new(new, leases, fence, &records, self.revision);
        let users = if invocation.flag("drop-auth") {
            Users::Dropped
        } else if invocation.flag("follow-auth") {
            Users::Followed(UserMirror::new(old, new).await?)
        } else {
            Users::FromSnapshot
        };
        if !invocation.text("data-dir").is_empty() {
            leases.confirm_direction();
            if let Users::Followed(users) = &users {
                users.note_restored().await?;
            }
        }
        let migration = Migration {
            old,
            new,
            leases,
            replayer,
            fence,
            status,
            users,
            left_behind: LeftBehind::new(old, new, fence, invocation.flag("allow-mounts")),
            may_switch,
            verify_every: invocation.duration("verify-every"),
            compacted: 1.into(),
            warned_of_rest: Default::default(),
        };
        let is_standby = !invocation.flag("until-level");
        let finished = tokio::select! {
            failure = replayer.receive(old) => Err(failure),
            Err(failure) = replayer.send(self.is_etcd, is_standby) => Err(failure),
            Err(failure) = migration.guard(is_standby) => Err(failure),
            never = poll("leases", async || migration.sync_leases().await) => match never {},
            never = poll("compactions", async || migration.sync_compaction().await) => match never {},
            never = poll("modules and tenants", async || migration.left_behind.check().await.map(drop)) => match never {},
            finished = migration.supervise(!is_standby) => finished,
        };
        finished?.conclude(new).await
    }
}

/// Connects to the old cluster. It must respond within the command timeout before anything is
/// created. Later requests have no deadline.
async fn old_cluster(settings: &Settings, timeout: Duration) -> Result<Client, Failure> {
    let connected = async {
        let client = Client::connect(settings, Some(timeout)).await?;
        revisions::current(&client).await?;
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
    // The file goes next to the first member's data directory, since `{name}` may also be in a parent's name.
    let file = format!("{}.migration.snapshot", pattern.replace("{name}", &first.name));
    let part = format!("{file}.part");
    // Both files hold all keys, so they are deleted even if the migration fails.
    let _part = TempPath::try_from_path(&part)?;
    let snapshot = TempPath::try_from_path(&file)?;
    save_to(settings, None, None, &part, &file).await?;
    let without_authentication = invocation.flag("drop-auth");
    // A module could reject or add to the replayed writes, and the clusters would diverge.
    let extra_buckets = Some(ExtraSelection::None);
    let options = RestoreOptions {
        bump: Some(0),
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
