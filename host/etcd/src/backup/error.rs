//! Errors that reject a backup, with their location in the file.

use super::BoxError;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A damaged page. The error includes the page number.
    #[error(transparent)]
    Pages(#[from] bolt::ReadError),
    #[error("not an etcd database: bucket {bucket:?} is missing")]
    NoBucket { bucket: &'static str },
    #[error("page {page}: row {row} of bucket {bucket:?} cannot be restored: {fault}")]
    Row { bucket: &'static str, row: String, page: u64, fault: RowFault },
    #[error("--bump-revision is too high")]
    Bump,
    #[error("the log index or the replicated time of this backup is too high to continue from")]
    Position,
    #[error(
        "extra bucket {bucket:?} cannot be restored: {fault}; --extra-buckets=none restores the backup without modules \
         and machines"
    )]
    Extra { bucket: String, fault: ExtraFault },
    /// The row sink failed.
    #[error(transparent)]
    Sink(BoxError),
}

/// Why a row is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RowFault {
    /// The state machine could not decode the row.
    #[error("{0}")]
    Unreadable(&'static str),
    #[error("duplicate revision, already used by a {other}")]
    RevisionTwice { other: &'static str },
    #[error("it names revision {named}, and the store is at {revision}")]
    FutureRevision { named: i64, revision: u64 },
    #[error("the key is empty")]
    NoKey,
    #[error("tombstone has fields other than the key")]
    Tombstone,
    #[error("mod_revision {mod_revision} differs from the row's revision")]
    ModRevision { mod_revision: i64 },
    #[error("create_revision is {create_revision}, expected 1 to {mod_revision}")]
    CreateRevision { create_revision: i64, mod_revision: i64 },
    #[error("version is {version}, expected 1 to {max}")]
    Version { version: i64, max: i64 },
    #[error("invalid TTL of {ttl_s} s with {remaining_s} s remaining")]
    Ttl { ttl_s: i64, remaining_s: i64 },
    #[error("alarm has no type")]
    AlarmKind,
    #[error("value has {bytes} bytes, expected {expected}")]
    Length { bytes: usize, expected: usize },
    #[error("value is not valid JSON for {0}")]
    Json(&'static str),
    #[error("invalid member ID")]
    MemberId,
    #[error("key and value have different member IDs")]
    OtherMember,
    #[error("finished compaction {finished} is after scheduled compaction {scheduled}")]
    Compaction { finished: i64, scheduled: i64 },
}

/// Why an extra bucket is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExtraFault {
    #[error("it has no manifest")]
    NoManifest,
    #[error("its manifest is invalid ({0})")]
    Manifest(String),
    #[error("it has format {0}, which needs a newer instarctl")]
    Format(u64),
    #[error("its manifest lists an invalid or conflicting table {id} ({name:?})")]
    Table { id: u32, name: String },
    #[error("its machine does not have the recorded SHA-256")]
    FirstMachine,
    #[error("it is missing from the file")]
    Missing,
    #[error("it has {found} rows, and the manifest records {recorded}")]
    Count { found: u64, recorded: u64 },
    #[error("row {0} is truncated, out of order, or does not belong there")]
    Row(u64),
    #[error("the row with {0} is invalid")]
    Unreadable(&'static str),
}
