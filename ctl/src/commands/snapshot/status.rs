//! `snapshot status`: verifies a snapshot file and summarises it.

use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};

use bolt::Database;
use crc32c::crc32c_append;
use instar_etcd::backup::{Backup, BackupError, ExtraSelection, Revision};
use prost::Message;
use proto::mvccpb::KeyValue;

use super::{extra_buckets, file};
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::go;
use crate::output::{Format, Output, Reply, SnapshotStatus};

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [path] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("snapshot status requires exactly one argument"));
    };
    let opened = File::open(path);
    let file = opened.map_err(|error| Failure::error(go::path_error("stat", path, &error)))?;
    let file = file::decrypted(&invocation, path, file, &std::env::temp_dir())?;
    let format = Format::parse(&invocation.text("write-out"))?;
    if invocation.flag("list-extra-buckets") {
        return extra_buckets::list(file, format);
    }
    let status = examine(file.try_clone()?).map_err(|error| Failure::error(error.to_string()))?;
    if file::has_checksum(&file)? {
        file::verify_checksum(&file)?;
    }
    let saved_ms = check_restore(file).map_err(|error| match error {
        BackupError::Row { .. } => Failure::error(error.to_string()).with_hint(
            "if your own state machine wrote this row, run `instarctl machine repair` on the \
             cluster, and save a new backup",
        ),
        other => Failure::error(other.to_string()),
    })?;
    Output::new(format, false).print(&Reply::SnapshotStatus(status))?;
    // Scripts read etcdutl's fields on standard output.
    if saved_ms > 0 && invocation.path[0] == "instarctl" {
        err_line!("Saved at {}", instar_archive::format_time(saved_ms));
    }
    Ok(())
}

/// Makes the checks of a restore with its default flags, except that of the checksum. Returns when Instar has
/// saved the backup, or 0.
fn check_restore(file: File) -> Result<u64, BackupError> {
    let backup = Backup::open(file)?;
    let extra = backup.extra()?.and_then(|extra| extra.select(ExtraSelection::Current));
    let saved_ms = extra.as_ref().map_or(0, |extra| extra.manifest.saved_ms);
    backup.with_extra(extra).restore(0, &mut |_, _, _| Ok(())).map(|_| saved_ms)
}

/// Verifies every page and hashes every row.
fn examine(file: File) -> Result<SnapshotStatus, Box<dyn std::error::Error>> {
    let database = Database::open(file)?;
    database.verify()?;
    let mut status = SnapshotStatus {
        hash: 0,
        revision: 0,
        keys: 0,
        bytes: database.bytes(),
        version: String::new(),
    };
    // The keys themselves would take ten times the memory. Among ten million keys, two share a hash in
    // one run of 300,000, and then count as one.
    let (mut keys, hasher) = (BTreeSet::new(), RandomState::new());
    for name in database.buckets() {
        status.hash = crc32c_append(status.hash, name);
        let Some(mut rows) = database.rows(name)? else { continue };
        while let Some((key, value)) = rows.next()? {
            status.hash = crc32c_append(crc32c_append(status.hash, key), value);
            match name {
                b"meta" if key == b"storageVersion" => {
                    status.version = String::from_utf8_lossy(value).into_owned();
                }
                b"key" => {
                    let revision =
                        Revision::decode(key).ok_or("invalid revision key in bucket \"key\"")?;
                    status.revision = revision.main;
                    let pair = KeyValue::decode(value)
                        .map_err(|why| format!("invalid key-value in bucket \"key\": {why}"))?;
                    let key = hasher.hash_one(pair.key);
                    if revision.is_tombstone {
                        keys.remove(&key)
                    } else {
                        keys.insert(key)
                    };
                }
                _ => {}
            }
        }
    }
    status.keys = keys.len() as u64;
    Ok(status)
}
