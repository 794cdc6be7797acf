//! `Backup`: validates a database file and streams its rows in one pass.

use std::borrow::Cow;

use bolt::{Audit, Database, Source};
use guest_kv::tables::{DESCRIPTIONS, KEY, META, Table, TableDescription, TableKind};
use instar_config::StateFormat;
use instar_storage::backup::{AUTH_BUCKETS, bucket_of, extra_buckets, meta_key};

use super::error::{BackupError, RowFault};
use super::extra::{Extra, ExtraRows};
use super::key_rows::{KeyRows, OrphanedKey};
use super::revision::Revision;
use super::rows::{self, FINISHED_COMPACTION, Meta, SCHEDULED_COMPACTION};
use super::{BoxError, RowSink};

/// Buckets that every etcd database has after its first start.
const REQUIRED: [&str; 2] = ["key", "meta"];
/// The buckets that map to state machine tables, in the order in which they are emitted. The auth
/// buckets come before `meta`, because their rows sort first in that table.
const BUCKETS: [&str; 7] = ["key", "auth", "authRoles", "authUsers", "meta", "lease", "alarm"];
/// How many bytes of a row's key an error shows.
const SHOWN_BYTES: usize = 40;
/// The highest log index and replicated time that a cluster may start from. Leaves ample room
/// before overflow.
const POSITION_MAX: u64 = 1 << 62;

type CheckRow = fn(&[u8], &[u8]) -> Result<(), RowFault>;

/// Buckets that are not restored, but are validated to confirm that the file is an etcd database.
const MEMBER_BUCKETS: [(&str, CheckRow); 2] =
    [("members", rows::check_member), ("members_removed", rows::check_removed_member)];

/// A summary of the file's auth data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Authentication {
    pub is_enabled: bool,
    pub users: u64,
    pub roles: u64,
}

/// The result of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The revision of the restored store.
    pub revision: u64,
    /// Live keys attached to leases that do not exist.
    pub orphans: Vec<OrphanedKey>,
}

/// An etcd database file.
#[derive(Debug)]
pub struct Backup<S> {
    database: Database<S>,
    keeps_authentication: bool,
    /// The extra buckets that are restored.
    extra: Option<Extra>,
}

impl<S: Source> Backup<S> {
    /// Opens the file and checks that the required buckets exist.
    pub fn open(source: S) -> Result<Self, BackupError> {
        let database = Database::open(source)?;
        let missing = |bucket: &&str| !database.buckets().any(|name| name == bucket.as_bytes());
        if let Some(bucket) = REQUIRED.into_iter().find(missing) {
            return Err(BackupError::NoBucket { bucket });
        }
        Ok(Self { database, keeps_authentication: true, extra: None })
    }

    /// Leaves out users and roles, so that every client may read and write.
    pub fn without_authentication(self) -> Self {
        Self { keeps_authentication: false, ..self }
    }

    /// Also restores the rows of these extra buckets.
    pub fn with_extra(self, extra: Option<Extra>) -> Self {
        Self { extra, ..self }
    }

    /// The format of a state that is restored from this backup. Without extra buckets, it is the oldest.
    pub fn state_format(&self) -> Result<StateFormat, BackupError> {
        self.extra.as_ref().map_or(Ok(StateFormat::default()), |it| it.state_format(&self.database))
    }

    /// Whether the file has extra buckets, valid or not.
    pub fn has_extra(&self) -> bool {
        self.database.buckets().any(|name| name == extra_buckets::BUCKET.as_bytes())
    }

    /// Reads the manifest of the extra buckets. `None` for a backup that has only etcd's data.
    pub fn extra(&self) -> Result<Option<Extra>, BackupError> {
        Extra::read(&self.database, || self.revision())
    }

    /// Returns the log index and replicated time that a restored cluster continues from, raised by
    /// `bump` and `bump_ms`. Stale buckets count too: modules may have exposed those values.
    pub fn position(
        &self,
        extra: Option<&Extra>,
        bump: u64,
        bump_ms: u64,
    ) -> Result<(u64, u64), BackupError> {
        let (index, time_ms) =
            extra.map_or((0, 0), |extra| (extra.manifest.index, extra.manifest.time_ms));
        let index = index.max(self.meta_number(b"consistent_index")?);
        if index.max(time_ms) > POSITION_MAX {
            Err(BackupError::Position)
        } else if bump > POSITION_MAX - index {
            Err(BackupError::Bump)
        } else {
            Ok((index + bump, time_ms.saturating_add(bump_ms).min(POSITION_MAX)))
        }
    }

    /// The Raft term in which the backup was saved.
    pub(crate) fn term(&self) -> Result<u64, BackupError> {
        Ok(self.meta_number(b"term")?.min(POSITION_MAX))
    }

    /// 0 if the row is missing. A value of the wrong length is rejected later, with the other rows.
    fn meta_number(&self, name: &[u8]) -> Result<u64, BackupError> {
        let mut number = 0;
        self.scan("meta", |key, value| {
            if key == name {
                number = value.try_into().map_or(0, u64::from_be_bytes);
            }
            Ok(())
        })?;
        Ok(number)
    }

    /// Returns the current revision without reading all keys.
    pub(crate) fn revision(&self) -> Result<u64, BackupError> {
        let main = |bytes: &[u8]| Revision::decode(bytes).map_or(0, |revision| revision.main);
        let mut latest = main(&self.database.last_key(b"key")?.unwrap_or_default());
        // A compaction may have removed the last rows.
        self.scan("meta", |key, value| {
            if [FINISHED_COMPACTION, SCHEDULED_COMPACTION].contains(&key) {
                latest = latest.max(main(value));
            }
            Ok(())
        })?;
        Ok(latest.max(1).unsigned_abs())
    }

    /// Counts users and roles, and reports whether authentication is enabled.
    pub fn authentication(&self) -> Result<Authentication, BackupError> {
        let mut found = Authentication::default();
        self.scan("auth", |key, value| {
            found.is_enabled |= key == b"authEnabled" && value != [0];
            Ok(())
        })?;
        for (bucket, count) in [("authUsers", &mut found.users), ("authRoles", &mut found.roles)] {
            self.scan(bucket, |_, _| {
                *count += 1;
                Ok(())
            })?;
        }
        Ok(found)
    }

    /// Validates every page and row, and emits the state machine's rows in table and key order. If
    /// `bump` is not 0, raises the latest revision by it and marks all earlier revisions as
    /// compacted.
    pub fn restore(&self, bump: u64, sink: RowSink<'_>) -> Result<Restored, BackupError> {
        let leases = self.leases()?;
        let mut extra = ExtraRows::new(&self.database, self.extra.as_ref(), &leases)?;
        let restored = self.restore_etcd_buckets(bump, &leases, &mut |table, key, value| {
            extra.emit_before((table, key), sink)?;
            sink(table, key, value)
        })?;
        extra.finish(sink)?;
        Ok(restored)
    }

    fn restore_etcd_buckets(
        &self,
        bump: u64,
        leases: &[u64],
        sink: RowSink<'_>,
    ) -> Result<Restored, BackupError> {
        let mut audit = self.database.audit()?;
        for (bucket, check) in MEMBER_BUCKETS {
            visit(&mut audit, bucket, |key, value| Ok(check(key, value)?))?;
        }
        let mut latest = 0;
        let mut orphans = Vec::new();
        let is_kept = |bucket: &&str| self.keeps_authentication || !AUTH_BUCKETS.contains(bucket);
        for bucket in BUCKETS.into_iter().filter(is_kept) {
            let Some(table) = table_of(bucket) else { continue };
            let mut rows = RowValidator::new(bucket, leases);
            visit(&mut audit, bucket, |key, value| {
                rows.check(key, value)?;
                let Some(key) = key_of_row(bucket, key) else { return Ok(()) };
                let read = match table {
                    // `KeyRows` has already decoded the value.
                    KEY => guest_kv::check_revision(&key).map(Some),
                    _ => guest_kv::check_row(table, &key, value),
                };
                let is_replaced = bump > 0 && table == META && *key == *SCHEDULED_COMPACTION;
                if let Some(revision) = read.map_err(RowFault::Unreadable)?
                    && !is_replaced
                {
                    latest = latest.max(revision);
                    sink(table, &key, value).map_err(Stop::Sink)?;
                }
                Ok(())
            })?;
            orphans.extend(rows.finish());
            if table == KEY && bump > 0 {
                latest = bumped(latest, bump)?;
                // Like etcd, record the revision with an empty row, which no range request returns.
                sink(KEY, &Revision::first_of(latest), b"").map_err(BackupError::Sink)?;
            }
            if bucket == "meta" && bump > 0 {
                // This key sorts last in the table.
                let value = Revision::first_of(latest);
                sink(META, SCHEDULED_COMPACTION, &value).map_err(BackupError::Sink)?;
            }
        }
        audit.finish()?;
        // An empty store is at revision 1.
        Ok(Restored { revision: latest.max(1).unsigned_abs(), orphans })
    }

    /// Returns the lease IDs in ascending order.
    fn leases(&self) -> Result<Vec<u64>, BackupError> {
        let mut leases = Vec::new();
        self.scan("lease", |key, value| {
            rows::check_lease(key, value)?;
            leases.extend(key.try_into().map(u64::from_be_bytes));
            Ok(())
        })?;
        Ok(leases)
    }

    /// Visits the rows of a small bucket, outside the main pass.
    fn scan(
        &self,
        bucket: &'static str,
        scan: impl FnMut(&[u8], &[u8]) -> Result<(), Stop>,
    ) -> Result<(), BackupError> {
        visit(&mut self.database.audit()?, bucket, scan)
    }
}

/// Visits the rows of a bucket, if it exists. Adds the row and page to validation errors.
fn visit<S: Source>(
    audit: &mut Audit<'_, S>,
    bucket: &'static str,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Stop>,
) -> Result<(), BackupError> {
    audit.visit(bucket.as_bytes(), |page, key, value| {
        visit(key, value).map_err(|stop| match stop {
            Stop::RowFault(fault) => at_row(bucket, page, key, fault),
            Stop::Sink(error) => BackupError::Sink(error),
        })
    })
}

/// Why a visit ends early.
enum Stop {
    RowFault(RowFault),
    Sink(BoxError),
}

impl From<RowFault> for Stop {
    fn from(fault: RowFault) -> Self {
        Self::RowFault(fault)
    }
}

/// Validates the rows of a bucket, either independently or against earlier rows.
enum RowValidator<'a> {
    Stateless(CheckRow),
    Meta(Meta),
    KeyRows(KeyRows<'a>),
}

impl<'a> RowValidator<'a> {
    fn new(bucket: &str, leases: &'a [u64]) -> Self {
        match bucket {
            "key" => Self::KeyRows(KeyRows::new(leases)),
            "meta" => Self::Meta(Meta::default()),
            "alarm" => Self::Stateless(rows::check_alarm),
            // Leases were validated earlier. `guest_kv::check_row` validates the other buckets.
            _ => Self::Stateless(|_, _| Ok(())),
        }
    }

    fn check(&mut self, key: &[u8], value: &[u8]) -> Result<(), RowFault> {
        match self {
            Self::Stateless(check) => check(key, value),
            Self::Meta(meta) => meta.check(key, value),
            Self::KeyRows(rows) => rows.check(key, value),
        }
    }

    fn finish(self) -> Vec<OrphanedKey> {
        match self {
            Self::KeyRows(rows) => rows.finish(),
            Self::Stateless(_) | Self::Meta(_) => Vec::new(),
        }
    }
}

fn at_row(bucket: &'static str, page: u64, key: &[u8], fault: RowFault) -> BackupError {
    let row = match Revision::decode(key) {
        Some(Revision { main, sub, .. }) if bucket == "key" => format!("{main}.{sub}"),
        _ => format!("\"{}\"", key[..key.len().min(SHOWN_BYTES)].escape_ascii()),
    };
    BackupError::Row { bucket, row, page, fault }
}

/// Maps a bucket key to the state machine's key. `None` if the row is not restored.
fn key_of_row<'k>(bucket: &str, key: &'k [u8]) -> Option<Cow<'k, [u8]>> {
    match bucket {
        // etcd keeps these keys in the auth buckets, never in `meta`.
        "meta" if bucket_of(key).is_some() => None,
        _ if AUTH_BUCKETS.contains(&bucket) => meta_key(bucket, key).map(Cow::Owned),
        _ => Some(Cow::Borrowed(key)),
    }
}

/// Returns the state machine table that holds a bucket's rows.
fn table_of(bucket: &str) -> Option<Table> {
    if AUTH_BUCKETS.contains(&bucket) {
        return Some(META);
    }
    let is_match = |description: &&TableDescription| {
        description.kind == TableKind::Durable && description.name == bucket
    };
    DESCRIPTIONS.iter().find(is_match).map(|description| description.table)
}

fn bumped(latest: i64, bump: u64) -> Result<i64, BackupError> {
    let sum = i64::try_from(bump).ok().and_then(|bump| latest.checked_add(bump));
    let is_valid = |sum: &i64| guest_kv::check_revision(&Revision::first_of(*sum)).is_ok();
    sum.filter(is_valid).ok_or(BackupError::Bump)
}
