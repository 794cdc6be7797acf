//! `snapshot restore`: makes an Instar data directory from a database file of etcd's.
//!
//! The server's own code makes the directory, linked into this program: an operator who restores has one file to bring
//! along, and the linker leaves out what restoring does not reach (the Wasm runtime above all).
//! Nothing of the file is believed: see `backup`.

use std::cell::LazyCell;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;

use bolt::Database;
use instar_config::{Config, InitialCluster, Invocation as ServerInvocation, Url};
use instar_storage::{NewMember, restore};
use ring::digest::{Context, SHA256};

use super::data_directory;
use crate::backup::{Authentication, Backup, BackupError, Extra, Loose, Wanted};
use crate::command_line::Invocation;
use crate::commands::snapshot::{CHECKSUM_BYTES, SECTOR_BYTES, extra_buckets};
use crate::failure::Failure;
use crate::{go, logging};

/// What is read of a file at once to sum it up.
const READ_BYTES: usize = 1 << 20;

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [path] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("snapshot restore requires exactly one argument"));
    };
    let bump = invocation.unsigned("bump-revision");
    if invocation.flag("mark-compacted") != (bump > 0) {
        return Err(Failure::arguments("--mark-compacted required if --revision-bump > 0"));
    }
    let name = invocation.text("name");
    let urls = invocation.text("initial-advertise-peer-urls");
    let config = described(&invocation, &name, &urls)?;
    let data_dir = data_directory(&invocation)?;
    let kept = Kept {
        bump,
        without_hash: invocation.flag("skip-hash-check"),
        without_authentication: invocation.flag("drop-auth"),
        extra_buckets: extra_buckets::wanted(&invocation.text("extra-buckets"))?,
    };
    let member = NewMember { data_dir: &data_dir, member_id: config.member_id };
    make(Path::new(path), &config.initial_cluster, &[member], kept)
}

/// What of the file is to be looked at and kept.
#[derive(Clone, Copy, Debug)]
pub struct Kept {
    /// What the latest revision, the log index and replicated time (in milliseconds) are raised by.
    pub bump: u64,
    /// The file need not end with its hash.
    pub without_hash: bool,
    /// Users and roles are left out, and authentication is off.
    pub without_authentication: bool,
    pub extra_buckets: Wanted,
}

/// Makes the data directories of members of one cluster. The file is summed up while its rows are read; what a damaged one
/// seems to say is not worth saying, so the hash has the first word.
pub fn make(
    path: &Path,
    cluster: &InitialCluster,
    members: &[NewMember<'_>],
    kept: Kept,
) -> Result<(), Failure> {
    let path = path.display().to_string();
    let log = |message| {
        for member in members {
            let data_dir = member.data_dir.display().to_string();
            logging::log("info", message, &[("path", &path), ("data-dir", &data_dir)]);
        }
    };
    log("restoring snapshot");
    let file =
        File::open(&path).map_err(|error| Failure::error(go::path_error("open", &path, &error)))?;
    thread::scope(|scope| {
        let summing = scope.spawn(|| if kept.without_hash { Ok(()) } else { check_sum(&file) });
        let failed = |_| Err(Failure::error("the snapshot could not be summed up"));
        let sum = LazyCell::new(|| summing.join().unwrap_or_else(failed));
        let made = fill(&file, cluster, members, kept, &|| Result::clone(&sum));
        Result::clone(&sum).and(made)
    })?;
    added(cluster);
    log("restored snapshot");
    Ok(())
}

/// Tells of the members that the cluster has from now on, in the words in which scripts look for it.
fn added(cluster: &InitialCluster) {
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

/// Fills the data directories, which get their names only if `confirm` has no objection at last.
fn fill(
    file: &File,
    cluster: &InitialCluster,
    members: &[NewMember<'_>],
    kept: Kept,
    confirm: &dyn Fn() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let failed = |error: BackupError| Failure::error(error.to_string());
    let backup = Backup::open(file.try_clone()?).map_err(failed)?;
    let backup = match kept.without_authentication {
        false => backup,
        true => {
            warn_of_dropped(backup.authentication().map_err(failed)?);
            backup.without_authentication()
        }
    };
    // Unwanted buckets are not read: leaving them out is the remedy for ones that cannot be.
    let found = match kept.extra_buckets {
        Wanted::None => None,
        _ => backup.extra().map_err(failed)?,
    };
    let position = backup.position(found.as_ref(), kept.bump).map_err(failed)?;
    let extra = found.clone().and_then(|found| found.select(kept.extra_buckets));
    let mut tables = data_directory::tables();
    tables.extend(extra.iter().flat_map(Extra::added_tables));
    tables.sort_by_key(|table| table.id);
    let first_machine = extra.as_ref().and_then(|extra| extra.first_machine.clone());
    let backup = backup.with_extra(extra);
    let mut loose = Vec::new();
    restore(cluster, members, tables, position, &mut |restoration| {
        if let Some(component) = &first_machine {
            restoration.keep_first_machine(component)?;
        }
        let mut take = |table, key: &[u8], value: &[u8]| Ok(restoration.put(table, key, value)?);
        let restored = backup.restore(kept.bump, &mut take)?;
        confirm()?;
        loose = restored.loose;
        Ok(restored.revision)
    })
    .map_err(|error| Failure::error(error.to_string()))?;
    warn_of(&loose);
    if backup.has_extra() {
        extra_buckets::log_restored(found.as_ref(), kept.extra_buckets);
    }
    Ok(())
}

/// etcd serves such keys as well, and says so at every start.
fn warn_of(loose: &[Loose]) {
    let Some(Loose { main, sub, lease }) = loose.first() else { return };
    let (keys, row, lease) =
        (loose.len().to_string(), format!("{main}.{sub}"), format!("{lease:016x}"));
    let message = "keys whose lease is gone are kept, and stay until they are deleted";
    logging::log("warn", message, &[("keys", &keys), ("first-row", &row), ("lease-id", &lease)]);
}

/// Whoever gives up what protected the store is told what that was.
fn warn_of_dropped(dropped: Authentication) {
    if dropped == Authentication::default() {
        return;
    }
    let Authentication { is_enabled, users, roles } = dropped;
    let state = if is_enabled { "on" } else { "off" };
    let (users, roles) = (users.to_string(), roles.to_string());
    let fields = [("authentication", state), ("users", &users), ("roles", &roles)];
    logging::log("warn", "every client may read and write: users and roles dropped", &fields);
}

/// All members that the flags describe.
pub fn members(invocation: &Invocation) -> Result<Vec<Config>, Failure> {
    let pairs = invocation.text("initial-cluster");
    let cluster = InitialCluster::parse(&pairs, &invocation.text("initial-cluster-token"))
        .map_err(|error| Failure::error(error.to_string()))?;
    let described = cluster.members.iter().map(|member| {
        let urls: Vec<String> = member.peer_urls.iter().map(ToString::to_string).collect();
        Ok(*described(invocation, &member.name, &urls.join(","))?)
    });
    described.collect()
}

/// The member as the server would read it from the same flags.
fn described(invocation: &Invocation, name: &str, urls: &str) -> Result<Box<Config>, Failure> {
    let (cluster, token) =
        (invocation.text("initial-cluster"), invocation.text("initial-cluster-token"));
    let flags = [
        format!("--name={name}"),
        format!("--initial-cluster={cluster}"),
        format!("--initial-cluster-token={token}"),
        format!("--initial-advertise-peer-urls={urls}"),
    ];
    match Config::from_args_and_environment(flags.into_iter().map(Into::into), std::iter::empty()) {
        Ok(ServerInvocation::Serve(config)) => Ok(config),
        Ok(_) => Err(Failure::error("no member is described")),
        Err(error) => Err(Failure::error(error.to_string())),
    }
}

fn data_directory(invocation: &Invocation) -> Result<PathBuf, Failure> {
    let data_dir = match invocation.text("data-dir") {
        given if given.is_empty() => PathBuf::from(format!("{}.etcd", invocation.text("name"))),
        given => PathBuf::from(given),
    };
    let is_empty = fs::read_dir(&data_dir).is_ok_and(|mut entries| entries.next().is_none());
    if data_dir.exists() && !is_empty {
        let message = format!("data-dir {data_dir:?} not empty or could not be read");
        return Err(Failure::error(message).with_hint("choose another --data-dir"));
    }
    let wal_dir = invocation.text("wal-dir");
    if wal_dir.is_empty() {
        return Ok(data_dir);
    }
    if Path::new(&wal_dir).exists() {
        return Err(Failure::error(format!("wal-dir {wal_dir:?} exists")));
    }
    logging::log(
        "warn",
        "the log moves when the server is started with --wal-dir",
        &[("wal-dir", &wal_dir)],
    );
    Ok(data_dir)
}

/// Compares the SHA-256 behind the pages with what they are.
fn check_sum(file: &File) -> Result<(), Failure> {
    let bytes = file.metadata()?.len();
    if bytes % SECTOR_BYTES != CHECKSUM_BYTES as u64 {
        let message = "snapshot missing hash but --skip-hash-check=false";
        let hint = "a file from a data directory has none: give --skip-hash-check";
        return Err(Failure::error(message).with_hint(hint));
    }
    let mut digest = Context::new(&SHA256);
    let mut buffer = vec![0; READ_BYTES];
    let (mut at, end) = (0, bytes - CHECKSUM_BYTES as u64);
    while at < end {
        let portion = &mut buffer[..(end - at).min(READ_BYTES as u64) as usize];
        file.read_exact_at(portion, at)?;
        digest.update(&*portion);
        at += portion.len() as u64;
    }
    let mut expected = [0; CHECKSUM_BYTES];
    file.read_exact_at(&mut expected, end)?;
    let found = digest.finish();
    if found.as_ref() == expected {
        return Ok(());
    }
    let numbers = |bytes: &[u8]| bytes.iter().map(u8::to_string).collect::<Vec<String>>().join(" ");
    let (expected, found) = (numbers(&expected), numbers(found.as_ref()));
    let message = format!("expected sha256 [{expected}], got [{found}]");
    Err(Failure::error(message).with_hint(where_damaged(file)))
}

/// A hash says that a file is damaged; where, its pages tell.
fn where_damaged(file: &File) -> String {
    let opened = file.try_clone().map_err(bolt::ReadError::from).and_then(Database::open);
    match opened.and_then(|database| database.verify()) {
        Ok(()) => "every page is sound: keys, values or the hash itself were changed".to_owned(),
        Err(damage) => damage.to_string(),
    }
}
