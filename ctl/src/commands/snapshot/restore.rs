//! `snapshot restore`: creates an Instar data directory from an etcd database file.
//!
//! The directory is written by `instar-storage`, as in the server, so a restore needs only this
//! binary. The file is untrusted: see `backup`.

use std::cell::LazyCell;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::thread;

use instar_archive::Target;
use instar_archive::job::Exported;
use instar_config::{Config, InitialCluster, Url};
use instar_etcd::backup::{Authentication, Backup, BackupError, ExtraSelection, OrphanedKey};
use instar_etcd::restore::Restore;
use instar_storage::NewMember;

use super::extra_buckets;
use super::file::{self, verify_checksum};
use crate::command_line::Invocation;
use crate::commands::support::replayer::{self, Replayer};
use crate::commands::support::{moment, server_config, work_directory};
use crate::failure::Failure;
use crate::output::line;
use crate::{go, logging};

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [path] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("snapshot restore requires exactly one argument"));
    };
    let bump = invocation.unsigned("bump-revision");
    if invocation.flag("mark-compacted") != (bump > 0) {
        return Err(Failure::arguments("--mark-compacted required if --revision-bump > 0"));
    }
    let (config, data_dir) = member(&invocation)?;
    // The disk of the data directory has room for a state.
    let absolute = std::path::absolute(&data_dir)?;
    let directory = absolute.ancestors().find(|it| it.is_dir()).unwrap_or(&absolute);
    // An existing data directory may hold the work directory of a killed restore.
    work_directory::remove_abandoned(directory, replayer::PREFIX);
    check_directories(&invocation, &data_dir)?;
    let options = RestoreOptions {
        bump: invocation.is_given("bump-revision").then_some(bump),
        bump_ms: invocation.duration("bump-time").as_millis() as u64,
        without_hash: invocation.flag("skip-hash-check"),
        without_authentication: invocation.flag("drop-auth"),
        extra_buckets: extra_buckets::wanted(&invocation)?,
    };
    let member = NewMember { data_dir: &data_dir, member_id: config.member_id };
    let target = moment::target(&invocation, "to")?;
    if path.contains("://") {
        let replayer = Replayer::new(&invocation, path)?;
        let export = replayer.export(target.unwrap_or(Target::Latest), directory).await?;
        let Exported { point, cluster, others, .. } = &export.exported;
        others.iter().for_each(|other| err_line!("Note: the archive also has {other}"));
        make(&export.file.to_string_lossy(), Ok, &config.initial_cluster, &[member], options)?;
        return line(format!("Restored {point} of cluster {cluster}."));
    }
    if target.is_some() {
        return Err(Failure::arguments("--to-rev and --to-time need the URL of an archive"));
    }
    let decrypt = |stored| file::decrypted(&invocation, path, stored, directory);
    make(path, decrypt, &config.initial_cluster, &[member], options)
}

/// Options of a restore.
#[derive(Clone, Copy, Debug)]
pub struct RestoreOptions {
    /// As in [`Restore`].
    pub bump: Option<u64>,
    /// The amount to add to replicated time.
    pub bump_ms: u64,
    /// Skips the checksum, which the file need not have.
    pub without_hash: bool,
    /// Drops users and roles, and disables authentication.
    pub without_authentication: bool,
    /// `None` restores them all, and refuses stale ones that hold modules or a state machine.
    pub extra_buckets: Option<ExtraSelection>,
}

/// Creates the data directories for members of one cluster. The checksum is computed in parallel. A
/// checksum error takes precedence, because other errors in a corrupt file are misleading.
pub fn make(
    path: &str,
    decrypt: impl FnOnce(File) -> Result<File, Failure>,
    cluster: &InitialCluster,
    members: &[NewMember<'_>],
    options: RestoreOptions,
) -> Result<(), Failure> {
    let log = |message| {
        for member in members {
            let data_dir = member.data_dir.display().to_string();
            logging::log("info", message, &[("path", path), ("data-dir", &data_dir)]);
        }
    };
    log("restoring snapshot");
    let file =
        File::open(path).map_err(|error| Failure::error(go::path_error("open", path, &error)))?;
    let file = decrypt(file)?;
    thread::scope(|scope| {
        let hasher =
            scope.spawn(|| if options.without_hash { Ok(()) } else { verify_checksum(&file) });
        let failed = |_| Err(Failure::error("failed to compute the snapshot's checksum"));
        let sum = LazyCell::new(|| hasher.join().unwrap_or_else(failed));
        let made = fill(&file, cluster, members, options, &|| Result::clone(&sum));
        Result::clone(&sum).and(made)
    })?;
    log_members(cluster);
    log("restored snapshot");
    Ok(())
}

/// Restores the backup in a flag for a single member that never starts.
pub fn for_inspection(invocation: &Invocation, flag: &str, data_dir: &Path) -> Result<(), Failure> {
    let path = &invocation.text(flag);
    let file =
        File::open(path).map_err(|error| Failure::error(go::path_error("open", path, &error)))?;
    let file = file::decrypted(invocation, path, file, data_dir.parent().unwrap_or(data_dir))?;
    let without_hash = invocation.flag("skip-hash-check");
    if !without_hash {
        verify_checksum(&file)?;
    }
    let cluster = InitialCluster::parse("default=http://localhost:2380", "inspection")
        .map_err(|error| Failure::error(error.to_string()))?;
    let members =
        Vec::from_iter(cluster.members.iter().map(|it| NewMember { data_dir, member_id: it.id }));
    let options = RestoreOptions {
        bump: Some(0),
        bump_ms: 0,
        without_hash,
        without_authentication: false,
        extra_buckets: Some(ExtraSelection::Current),
    };
    fill(&file, &cluster, &members, options, &|| Ok(()))
}

/// Logs the new cluster's members. Scripts depend on this wording.
fn log_members(cluster: &InitialCluster) {
    let cluster_id = format!("{:x}", cluster.cluster_id);
    for member in &cluster.members {
        let urls: Vec<&str> = member.peer_urls.iter().map(Url::as_str).collect();
        let fields = [
            ("cluster-id", cluster_id.as_str()),
            ("added-peer-id", &format!("{:x}", member.id)),
            ("added-peer-peer-urls", &urls.join(",")),
        ];
        logging::log("info", "added member", &fields);
    }
}

/// Writes the data directories. They get their final names only if `confirm` succeeds at the end.
fn fill(
    file: &File,
    cluster: &InitialCluster,
    members: &[NewMember<'_>],
    options: RestoreOptions,
    confirm: &dyn Fn() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let failed = |error: BackupError| Failure::error(error.to_string());
    let backup = Backup::open(file.try_clone()?).map_err(failed)?;
    let backup = if options.without_authentication {
        warn_about_dropped_auth(backup.authentication().map_err(failed)?);
        backup.without_authentication()
    } else {
        backup
    };
    let RestoreOptions { bump, bump_ms, extra_buckets, .. } = options;
    let extra_buckets = match extra_buckets {
        Some(chosen) => chosen,
        None => extra_buckets::without_a_choice(backup.extra().map_err(failed)?.as_ref())?,
    };
    let has_extra = backup.has_extra();
    let restore =
        Restore { cluster, members, bump, bump_ms, extra_buckets, confirm: &|| Ok(confirm()?) };
    let report = restore.run(backup).map_err(|error| Failure::error(error.to_string()))?;
    warn_about_orphans(&report.orphans);
    if has_extra {
        extra_buckets::log_restored(report.extra.as_ref(), extra_buckets);
    }
    Ok(())
}

/// etcd also serves such keys, and warns at every start.
fn warn_about_orphans(orphans: &[OrphanedKey]) {
    let Some(OrphanedKey { main, sub, lease }) = orphans.first() else { return };
    let keys = orphans.len().to_string();
    let row = format!("{main}.{sub}");
    let lease = format!("{lease:016x}");
    let message = "restored keys whose lease no longer exists; they will not expire";
    logging::log("warn", message, &[("keys", &keys), ("first-row", &row), ("lease-id", &lease)]);
}

/// Logs what `--drop-auth` removes.
fn warn_about_dropped_auth(dropped: Authentication) {
    if dropped == Authentication::default() {
        return;
    }
    let Authentication { is_enabled, users, roles } = dropped;
    let state = if is_enabled { "on" } else { "off" };
    let users = users.to_string();
    let roles = roles.to_string();
    let fields = [("authentication", state), ("users", &users), ("roles", &roles)];
    logging::log("warn", "every client may read and write: users and roles dropped", &fields);
}

/// Returns the configuration of each member in `--initial-cluster`.
pub fn members(invocation: &Invocation) -> Result<Vec<Config>, Failure> {
    let pairs = invocation.text("initial-cluster");
    let cluster = InitialCluster::parse(&pairs, &invocation.text("initial-cluster-token"))
        .map_err(|error| Failure::error(error.to_string()))?;
    let member_config = cluster.members.iter().map(|member| {
        let urls: Vec<String> = member.peer_urls.iter().map(ToString::to_string).collect();
        Ok(*member_config(invocation, &member.name, &urls.join(","))?)
    });
    member_config.collect()
}

/// Builds a member's configuration as the server would from the same flags.
fn member_config(invocation: &Invocation, name: &str, urls: &str) -> Result<Box<Config>, Failure> {
    let cluster = invocation.text("initial-cluster");
    let token = invocation.text("initial-cluster-token");
    let flags = [
        format!("--name={name}"),
        format!("--initial-cluster={cluster}"),
        format!("--initial-cluster-token={token}"),
        format!("--initial-advertise-peer-urls={urls}"),
    ];
    server_config::of_flags(&flags)
}

/// The member to restore, and its data directory.
fn member(invocation: &Invocation) -> Result<(Box<Config>, PathBuf), Failure> {
    let given = Some(invocation.text("data-dir")).filter(|it| !it.is_empty()).map(PathBuf::from);
    if !invocation.is_given("config-file") {
        let name = invocation.text("name");
        let config =
            member_config(invocation, &name, &invocation.text("initial-advertise-peer-urls"))?;
        return Ok((config, given.unwrap_or_else(|| format!("{name}.etcd").into())));
    }
    let in_file =
        ["name", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"];
    if let Some(flag) = in_file.into_iter().find(|flag| invocation.is_given(flag)) {
        return Err(Failure::arguments(format!("give only one of --config-file and --{flag}")));
    }
    let config = server_config::of_file(invocation.text("config-file").as_ref())?;
    let data_dir = given.unwrap_or_else(|| config.data_dir.clone());
    Ok((config, data_dir))
}

fn check_directories(invocation: &Invocation, data_dir: &Path) -> Result<(), Failure> {
    // The entries of a newly formatted volume, and of an interrupted restore.
    let is_ignored = |name: std::ffi::OsString| name == "lost+found" || name == "member.new";
    let is_empty = fs::read_dir(data_dir).is_ok_and(|mut entries| {
        entries.all(|entry| entry.is_ok_and(|entry| is_ignored(entry.file_name())))
    });
    if data_dir.exists() && !is_empty {
        let message = format!("data-dir {data_dir:?} not empty or could not be read");
        return Err(Failure::error(message).with_hint("move it away, or choose another --data-dir"));
    }
    let wal_dir = invocation.text("wal-dir");
    if wal_dir.is_empty() {
        return Ok(());
    }
    if Path::new(&wal_dir).exists() {
        return Err(Failure::error(format!("wal-dir {wal_dir:?} exists")));
    }
    logging::log(
        "warn",
        "--wal-dir has no effect here: pass it to the server, which then moves the log",
        &[("wal-dir", &wal_dir)],
    );
    Ok(())
}
