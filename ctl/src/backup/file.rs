//! A file that is read once, and its rows one by one.

use std::borrow::Cow;

use bolt::{Audit, Database, Source};
use guest_kv::tables::{DESCRIPTIONS, KEY, META, Table, TableDescription, TableKind};
use instar_storage::backup::{AUTH_BUCKETS, bucket_of, extra_buckets, meta_key};

use super::error::{BackupError, Fault};
use super::extra::{Extra, ExtraRows};
use super::history::{History, Loose};
use super::revision::Revision;
use super::rows::{self, FINISHED_COMPACTION, Meta, SCHEDULED_COMPACTION};
use super::{Boxed, Take};

/// What every server's database has, as soon as it was started once.
const REQUIRED: [&str; 2] = ["key", "meta"];
/// The buckets that the machine has rows of, in the order in which they are handed over: those of users and roles are in
/// front of its table `meta`.
const BUCKETS: [&str; 7] = ["key", "auth", "authRoles", "authUsers", "meta", "lease", "alarm"];
/// The bytes of a row's key that an error shows.
const SHOWN_BYTES: usize = 40;
/// The highest log index and replicated time that a cluster starts from: far from where counting on would overflow.
const POSITION_MAX: u64 = 1 << 62;

type CheckRow = fn(&[u8], &[u8]) -> Result<(), Fault>;

/// Buckets that no machine needs, but which say whether this is what it pretends to be.
const OF_THE_SERVER: [(&str, CheckRow); 2] =
    [("members", rows::check_member), ("members_removed", rows::check_removed_member)];

/// What a file says of authentication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Authentication {
    pub is_enabled: bool,
    pub users: u64,
    pub roles: u64,
}

/// What a file was restored to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The revision that the machine will be at.
    pub revision: u64,
    /// Live keys on leases that are not there.
    pub loose: Vec<Loose>,
}

/// A database file of a server's.
#[derive(Debug)]
pub struct Backup<S> {
    database: Database<S>,
    keeps_authentication: bool,
    /// The extra buckets that are restored.
    extra: Option<Extra>,
}

impl<S: Source> Backup<S> {
    /// Looks for the buckets that have to be there.
    pub fn open(source: S) -> Result<Self, BackupError> {
        let database = Database::open(source)?;
        let missing = |bucket: &&str| !database.buckets().any(|name| name == bucket.as_bytes());
        if let Some(bucket) = REQUIRED.into_iter().find(missing) {
            return Err(BackupError::NoBucket { bucket });
        }
        Ok(Self { database, keeps_authentication: true, extra: None })
    }

    /// The same without users and roles: whoever asks may read and write.
    pub fn without_authentication(self) -> Self {
        Self { keeps_authentication: false, ..self }
    }

    /// The same with the rows of these extra buckets.
    pub fn with_extra(self, extra: Option<Extra>) -> Self {
        Self { extra, ..self }
    }

    /// Whether there are extra buckets, readable or not.
    pub fn has_extra(&self) -> bool {
        self.database.buckets().any(|name| name == extra_buckets::BUCKET.as_bytes())
    }

    /// What the extra buckets hold; none in a backup that etcd began.
    pub fn extra(&self) -> Result<Option<Extra>, BackupError> {
        Extra::read(&self.database, || self.revision())
    }

    /// The log index and the replicated time that a restored cluster continues from, each raised by `bump`. Stale buckets
    /// count too: it does no harm to start later, and modules may have handed out those values.
    pub fn position(&self, extra: Option<&Extra>, bump: u64) -> Result<(u64, u64), BackupError> {
        let (mut index, time_ms) =
            extra.map_or((0, 0), |extra| (extra.manifest.index, extra.manifest.time_ms));
        self.look("meta", |key, value| {
            // One of another length is refused with the other rows.
            if let (b"consistent_index", Ok(own)) = (key, value.try_into()) {
                index = index.max(u64::from_be_bytes(own));
            }
            Ok(())
        })?;
        match index.max(time_ms) {
            highest if highest > POSITION_MAX => Err(BackupError::Position),
            highest if bump > POSITION_MAX - highest => Err(BackupError::Bump),
            _ => Ok((index + bump, time_ms + bump)),
        }
    }

    /// The revision that the keys are at, found without reading them all.
    fn revision(&self) -> Result<u64, BackupError> {
        let main = |bytes: &[u8]| Revision::decode(bytes).map_or(0, |revision| revision.main);
        let mut latest = main(&self.database.last_key(b"key")?.unwrap_or_default());
        // A compaction may have removed the last rows.
        self.look("meta", |key, value| {
            if [FINISHED_COMPACTION, SCHEDULED_COMPACTION].contains(&key) {
                latest = latest.max(main(value));
            }
            Ok(())
        })?;
        Ok(latest.max(1).unsigned_abs())
    }

    /// How many users and roles there are, and whether authentication is on.
    pub fn authentication(&self) -> Result<Authentication, BackupError> {
        let mut found = Authentication::default();
        self.look("auth", |key, value| {
            found.is_enabled |= key == b"authEnabled" && value != [0];
            Ok(())
        })?;
        for (bucket, count) in [("authUsers", &mut found.users), ("authRoles", &mut found.roles)] {
            self.look(bucket, |_, _| {
                *count += 1;
                Ok(())
            })?;
        }
        Ok(found)
    }

    /// Checks every page and every row, and hands over the rows that the machine has in its tables, table by table and in
    /// their order. The latest revision is raised by `bump`, and all before it are compacted, unless it is 0.
    pub fn restore(&self, bump: u64, take: Take<'_>) -> Result<Restored, BackupError> {
        let leases = self.leases()?;
        let mut extra = ExtraRows::new(&self.database, self.extra.as_ref(), &leases)?;
        let restored = self.restore_etcd_buckets(bump, &leases, &mut |table, key, value| {
            extra.take_before((table, key), take)?;
            take(table, key, value)
        })?;
        extra.finish(take)?;
        Ok(restored)
    }

    fn restore_etcd_buckets(
        &self,
        bump: u64,
        leases: &[u64],
        take: Take<'_>,
    ) -> Result<Restored, BackupError> {
        let mut audit = self.database.audit()?;
        for (bucket, check) in OF_THE_SERVER {
            visit(&mut audit, bucket, |key, value| Ok(check(key, value)?))?;
        }
        let (mut latest, mut loose) = (0, Vec::new());
        let is_kept = |bucket: &&str| self.keeps_authentication || !AUTH_BUCKETS.contains(bucket);
        for bucket in BUCKETS.into_iter().filter(is_kept) {
            let Some(table) = table_of(bucket) else { continue };
            let mut rows = Checking::new(bucket, leases);
            visit(&mut audit, bucket, |key, value| {
                rows.check(key, value)?;
                let Some(key) = key_of_row(bucket, key) else { return Ok(()) };
                let read = match table {
                    // Its value was read to compare it with others'.
                    KEY => guest_kv::check_revision(&key).map(Some),
                    _ => guest_kv::check_row(table, &key, value),
                };
                let is_replaced = bump > 0 && table == META && *key == *SCHEDULED_COMPACTION;
                if let Some(revision) = read.map_err(Fault::Unreadable)?.filter(|_| !is_replaced) {
                    latest = latest.max(revision);
                    take(table, &key, value).map_err(Stop::Taker)?;
                }
                Ok(())
            })?;
            loose.extend(rows.finish());
            if table == KEY && bump > 0 {
                latest = bumped(latest, bump)?;
                // As etcd does it: a row without a key, which no range comes by.
                take(KEY, &Revision::first_of(latest), b"").map_err(BackupError::Taker)?;
            }
            if bucket == "meta" && bump > 0 {
                // The last key that the machine has there.
                let value = Revision::first_of(latest);
                take(META, SCHEDULED_COMPACTION, &value).map_err(BackupError::Taker)?;
            }
        }
        audit.finish()?;
        // A store that was never written to is at 1.
        Ok(Restored { revision: latest.max(1).unsigned_abs(), loose })
    }

    /// The numbers of the leases, which ascend as their keys do.
    fn leases(&self) -> Result<Vec<u64>, BackupError> {
        let mut leases = Vec::new();
        self.look("lease", |key, value| {
            rows::check_lease(key, value)?;
            leases.extend(key.try_into().map(u64::from_be_bytes));
            Ok(())
        })?;
        Ok(leases)
    }

    /// Shows the rows of a small bucket ahead of the rest.
    fn look(
        &self,
        bucket: &'static str,
        look: impl FnMut(&[u8], &[u8]) -> Result<(), Stop>,
    ) -> Result<(), BackupError> {
        visit(&mut self.database.audit()?, bucket, look)
    }
}

/// Shows the rows of a bucket; none if there is no such bucket. What is wrong with one is said with its place.
fn visit<S: Source>(
    audit: &mut Audit<'_, S>,
    bucket: &'static str,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Stop>,
) -> Result<(), BackupError> {
    audit.visit(bucket.as_bytes(), |page, key, value| {
        visit(key, value).map_err(|stop| match stop {
            Stop::Fault(fault) => at_row(bucket, page, key, fault),
            Stop::Taker(error) => BackupError::Taker(error),
        })
    })
}

/// Why a visit ends early.
enum Stop {
    Fault(Fault),
    Taker(Boxed),
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

/// The check of a bucket's rows: each by itself, or as those before it allow.
enum Checking<'a> {
    Alone(CheckRow),
    Meta(Meta),
    History(History<'a>),
}

impl<'a> Checking<'a> {
    fn new(bucket: &str, leases: &'a [u64]) -> Self {
        match bucket {
            "key" => Self::History(History::new(leases)),
            "meta" => Self::Meta(Meta::default()),
            "alarm" => Self::Alone(rows::check_alarm),
            // Leases have been checked, the rest is for the machine to read.
            _ => Self::Alone(|_, _| Ok(())),
        }
    }

    fn check(&mut self, key: &[u8], value: &[u8]) -> Result<(), Fault> {
        match self {
            Self::Alone(check) => check(key, value),
            Self::Meta(meta) => meta.check(key, value),
            Self::History(history) => history.check(key, value),
        }
    }

    fn finish(self) -> Vec<Loose> {
        match self {
            Self::History(history) => history.finish(),
            Self::Alone(_) | Self::Meta(_) => Vec::new(),
        }
    }
}

fn at_row(bucket: &'static str, page: u64, key: &[u8], fault: Fault) -> BackupError {
    let row = match Revision::decode(key) {
        Some(Revision { main, sub, .. }) if bucket == "key" => format!("{main}.{sub}"),
        _ => format!("\"{}\"", key[..key.len().min(SHOWN_BYTES)].escape_ascii()),
    };
    BackupError::Row { bucket, row, page, fault }
}

/// The key that the machine has for a row; none if it has no such row.
fn key_of_row<'k>(bucket: &str, key: &'k [u8]) -> Option<Cow<'k, [u8]>> {
    match bucket {
        // etcd has those elsewhere.
        "meta" if bucket_of(key).is_some() => None,
        _ if AUTH_BUCKETS.contains(&bucket) => meta_key(bucket, key).map(Cow::Owned),
        _ => Some(Cow::Borrowed(key)),
    }
}

/// The machine's table with the rows of a bucket.
fn table_of(bucket: &str) -> Option<Table> {
    if AUTH_BUCKETS.contains(&bucket) {
        return Some(META);
    }
    let is_it = |description: &&TableDescription| {
        description.kind == TableKind::Durable && description.name == bucket
    };
    DESCRIPTIONS.iter().find(is_it).map(|description| description.table)
}

fn bumped(latest: i64, bump: u64) -> Result<i64, BackupError> {
    let sum = i64::try_from(bump).ok().and_then(|bump| latest.checked_add(bump));
    let is_possible = |sum: &i64| guest_kv::check_revision(&Revision::first_of(*sum)).is_ok();
    sum.filter(is_possible).ok_or(BackupError::Bump)
}
