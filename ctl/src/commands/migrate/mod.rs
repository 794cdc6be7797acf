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
//! Compactions, users and roles create no revision, and are polled (`supervisor`, `users`). Users and roles
//! are followed only with `--follow-auth`. Either cluster may run etcd.

mod comparison;
mod leases;
mod replay;
mod retry;
mod revision;
mod supervisor;
mod users;

use std::path::PathBuf;
use std::time::Duration;

use instar_etcd::backup::ExtraSelection;
use instar_storage::NewMember;
use proto::instar::v1::ListModulesRequest;
use tempfile::TempPath;

use self::leases::LeaseMirror;
use self::replay::Replayer;
use self::retry::poll;
use self::supervisor::Migration;
use self::users::{UserMirror, Users};
use super::rpc;
use super::snapshot::restore::{self, RestoreOptions};
use super::snapshot::save::save_to;
use super::support::revisions;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::go;
use crate::output::line;
use crate::settings::{Settings, authority, is_socket};

const SETTLE_TIME: Duration = Duration::from_millis(500);

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let [destination] = invocation.arguments.clone().try_into().map_err(|_| {
        Failure::arguments("migrate takes one argument: the endpoints of the new cluster")
    })?;
    if invocation.flag("drop-auth") && invocation.flag("follow-auth") {
        return Err(Failure::arguments("give only one of --drop-auth and --follow-auth"));
    }
    let settings = Settings::read(&mut invocation)?;
    let new_settings = new_cluster(&settings, &destination);
    let is_old = |new: &&String| {
        !is_socket(new) && settings.endpoints.iter().any(|old| authority(old) == authority(new))
    };
    if let Some(both) = new_settings.endpoints.iter().find(is_old) {
        return Err(Failure::arguments(format!(
            "{both} is also in --endpoints, which names the old cluster"
        )));
    }
    let timeout = invocation.duration("command-timeout");
    let old = old_cluster(&settings, timeout).await;
    // A supervisor's restarts then keep a standby intact until the old cluster is back.
    if old.is_err()
        && invocation.text("data-dir").is_empty()
        && let Err(failure) = leases::renew_once(&new_settings, timeout).await
    {
        eprintln!("Warning: cannot renew the new cluster's leases: {failure}");
    }
    let old = old?;
    if !invocation.text("data-dir").is_empty() {
        create_data_dirs(&invocation, &settings).await?;
    }
    let new = wait_for_cluster(&new_settings, invocation.duration("wait")).await?;
    let leases = LeaseMirror::load(&old, &new).await?;
    if !invocation.text("data-dir").is_empty() {
        leases.confirm_direction();
    }
    tokio::select! {
        never = leases.renew(&new_settings) => match never {},
        result = follow(&invocation, &old, &new, &leases) => result,
    }
}

/// Returns when the migration is complete.
async fn follow(
    invocation: &Invocation,
    old: &Client,
    new: &Client,
    leases: &LeaseMirror<'_>,
) -> Result<(), Failure> {
    let mut revision = 0;
    // The requests of a run that was killed may still be in flight.
    while revision != revisions::current(new).await? {
        revision = comparison::revision_of_copy(old, new).await?;
        tokio::time::sleep(SETTLE_TIME).await;
    }
    comparison::check_is_copy(old, new, revision).await?;
    let replayer = &Replayer::new(new, leases, revision);
    if let Some(names) = modules(old).await? {
        let names = if names.is_empty() { "none is enabled".to_owned() } else { names.join(", ") };
        eprintln!(
            "Note: the copy gets all keys, leases, users and roles, but not the rules and private rows of \
             modules ({names}) or of an own state machine, and not the tenants' limits."
        );
    }
    let is_etcd = modules(new).await?.is_none();
    let users = if invocation.flag("follow-auth") {
        Users::Followed(UserMirror::new(old, new).await?)
    } else if invocation.flag("drop-auth") {
        Users::Dropped
    } else {
        Users::FromSnapshot
    };
    if let Users::Followed(users) = &users
        && !invocation.text("data-dir").is_empty()
    {
        users.note_restored().await?;
    }
    let verify_every = invocation.duration("verify-every");
    let migration =
        Migration { old, new, leases, replayer, users, verify_every, compacted: 1.into() };
    tokio::select! {
        failure = replayer.receive(old) => Err(failure),
        Err(failure) = replayer.send(is_etcd, !invocation.flag("until-level")) => Err(failure),
        never = poll("leases", async || migration.sync_leases().await) => match never {},
        never = poll("compactions", async || migration.sync_compaction().await) => match never {},
        result = migration.supervise(invocation.flag("until-level")) => result,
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
    // Only the server's limit applies to a revision.
    Settings {
        endpoints: endpoints.collect(),
        request_bytes_max: i32::MAX as usize,
        ..settings.clone()
    }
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

/// The names of a cluster's enabled modules. `None` if it runs etcd.
async fn modules(client: &Client) -> Result<Option<Vec<String>>, Failure> {
    match rpc!(client, Read, module.list(ListModulesRequest {})) {
        Ok(listed) => {
            Ok(Some(listed.modules.into_iter().filter(|it| it.enabled).map(|it| it.name).collect()))
        }
        Err(failure) if failure.is_unimplemented() => Ok(None),
        Err(failure) => Err(failure),
    }
}
