//! `hashkv`: computes HashKV offline, for a snapshot file or for the on-disk state of a stopped
//! member.

use std::collections::{HashMap, HashSet};
use std::error::Error;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::Path;

use bolt::Database;
use crc32c::{crc32c, crc32c_append};
use instar_etcd::backup::Revision;
use instar_storage::{OfflineState, Tables};
use prost::Message;
use proto::mvccpb::KeyValue;

use super::data_directory;
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::go;
use crate::output::{FileHash, Format, Output, Reply};

const BUCKET: &str = "key";
const INVALID_REVISION: &str = "invalid revision key in bucket \"key\"";

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [path] = invocation.arguments.as_slice() else {
        let given = invocation.arguments.len();
        return Err(Failure::error(format!("accepts 1 arg(s), received {given}")));
    };
    let format = Format::parse(&invocation.text("write-out"))?;
    let revision = invocation.integer("rev");
    let failed = |error: Box<dyn Error>| Failure::error(error.to_string());
    let hash = if Path::new(path).is_dir() {
        let opened = data_directory::open(&invocation, Path::new(path));
        let state = opened.map_err(|error| failed(error.into()))?;
        hash(&state, revision).map_err(failed)?
    } else {
        let opened = File::open(path);
        let file = opened.map_err(|error| Failure::error(go::path_error("stat", path, &error)))?;
        crate::commands::snapshot::file::check_not_placeholder(path, &file)?;
        let database = Database::open(file).map_err(|error| failed(error.into()))?;
        hash(&database, revision).map_err(failed)?
    };
    Output::new(format, false).print(&Reply::FileHash(hash))
}

type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), Box<dyn Error>>;

/// etcd's buckets, in a database file or a data directory.
trait Buckets {
    /// Visits the rows of a bucket in key order, if the bucket exists.
    fn visit(&self, bucket: &str, visit: Visit<'_>) -> Result<(), Box<dyn Error>>;
}

impl Buckets for Database<File> {
    fn visit(&self, bucket: &str, visit: Visit<'_>) -> Result<(), Box<dyn Error>> {
        let Some(mut rows) = self.rows(bucket.as_bytes())? else { return Ok(()) };
        while let Some((key, value)) = rows.next()? {
            visit(key, value)?;
        }
        Ok(())
    }
}

impl Buckets for OfflineState {
    fn visit(&self, bucket: &str, visit: Visit<'_>) -> Result<(), Box<dyn Error>> {
        let view = self.view();
        let Some(table) = view.table_named(bucket) else { return Ok(()) };
        let mut result = Ok(());
        view.scan(table, &[], &[], false, &mut |key, value| {
            result = visit(key, value);
            match result {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        })?;
        result
    }
}

/// Hashes the revisions up to `revision`, except those that a pending compaction will remove.
fn hash(buckets: &impl Buckets, revision: i64) -> Result<FileHash, Box<dyn Error>> {
    let compact_revision = compacted(buckets)?;
    let (current, keep) = survey(buckets, revision, compact_revision)?;
    if revision > 0 && revision < compact_revision {
        return Err("mvcc: required revision has been compacted".into());
    }
    if revision > current {
        return Err("mvcc: required revision is a future revision".into());
    }
    let revision = if revision > 0 { revision } else { current };
    let mut hash = crc32c(BUCKET.as_bytes());
    buckets.visit(BUCKET, &mut |key, value| {
        let at = Revision::decode(key).ok_or(INVALID_REVISION)?;
        let is_due = at.main <= compact_revision && !keep.is_empty() && !keep.contains(&at);
        let is_last_tombstone = at.main == compact_revision && at.is_tombstone;
        if at.main <= revision && !is_due && !is_last_tombstone {
            hash = crc32c_append(crc32c_append(hash, key), value);
        }
        Ok(())
    })?;
    Ok(FileHash { hash, revision, compact_revision })
}

/// Returns the latest finished or scheduled compaction revision, or -1.
fn compacted(buckets: &impl Buckets) -> Result<i64, Box<dyn Error>> {
    let mut greatest = -1;
    buckets.visit("meta", &mut |key, value| {
        if matches!(key, b"finishedCompactRev" | b"scheduledCompactRev") {
            let at = Revision::decode(value).ok_or("invalid compaction revision")?;
            greatest = greatest.max(at.main);
        }
        Ok(())
    })?;
    Ok(greatest)
}

/// Returns the current revision, and the rows that a compaction at `revision` (0 for the current
/// one) would keep: each key's latest, unless it is a tombstone.
fn survey(
    buckets: &impl Buckets,
    revision: i64,
    compact_revision: i64,
) -> Result<(i64, HashSet<Revision>), Box<dyn Error>> {
    let mut current = compact_revision.max(1);
    let mut last: HashMap<bytes::Bytes, Revision> = HashMap::new();
    buckets.visit(BUCKET, &mut |key, value| {
        let at = Revision::decode(key).ok_or(INVALID_REVISION)?;
        current = current.max(at.main);
        if revision <= 0 || at.main <= revision {
            last.insert(KeyValue::decode(value)?.key, at);
        }
        Ok(())
    })?;
    Ok((current, last.into_values().filter(|at| !at.is_tombstone).collect()))
}
