//! The names of archived objects. A name holds everything that is needed to choose among objects, so listing
//! or expiring them needs no private key.
//!
//! An archive holds objects with these names. A reader ignores all others.
//!
//! ```text
//! CLUSTER-GENERATION/NUMBER-MEMBER/base/INDEX-REVISION-TIME[.hHISTORY][.kKEYS].lz4[.age]
//! CLUSTER-GENERATION/NUMBER-MEMBER/log/INDEX-REVISION-TIME-FIRST-CHECKSUM[.fork][.kKEYS].lz4[.age]
//! ```
//!
//! - `CLUSTER` (16 hex digits): the cluster ID.
//! - `GENERATION` (8 hex digits): the start of the SHA-256 of `instar archive` and the key that signs tokens. A restore
//!   changes that key. After `--force-new-cluster`, the hash also covers the history's ID (8 bytes, big-endian).
//! - `NUMBER`, `MEMBER` (at least 6 digits; 16 hex digits): a *chain*: its number from 1, and the ID of the member that
//!   started it.
//! - `INDEX` (20 digits): the last log entry that the object covers.
//! - `REVISION` (decimal): the revision after that entry.
//! - `TIME` (decimal): when the uploader read that position, in milliseconds since 1970.
//! - `FIRST` (decimal): the first entry of a *segment*.
//! - `CHECKSUM` (16 hex digits): the checksum of its last entry, as archived.
//! - `HISTORY` (16 hex digits, and perhaps `-restored` or `-forced`, `-ANCESTOR-REVISION`): the history's ID. After a
//!   restore or `--force-new-cluster`, also the ID of its ancestor, and the revision at which it branched off.
//! - `KEYS` (8 hex digits): the start of the SHA-256 of the recipients: in lower case, sorted, and joined by commas.
//!
//! `fork` marks the first segment of a chain if its writer's log differed from the previous chain's. Names with
//! `HISTORY`, `KEYS` or `fork` are format 2. Members write them only once the cluster has a history ID, because earlier
//! releases ignore such names.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A position in a cluster's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub index: u64,
    pub revision: u64,
    /// A member's wall clock, in milliseconds since 1970.
    pub time_ms: u64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} at {}", self.revision, format_time(self.time_ms))
    }
}

/// Formats a time in RFC 3339, in UTC.
pub fn format_time(time_ms: u64) -> String {
    let time = i64::try_from(time_ms).ok().and_then(|it| Timestamp::from_millisecond(it).ok());
    time.map_or(format!("{time_ms} ms"), |it| format!("{it:.3}"))
}

/// The directory for one unbroken part of a log. A gap starts a new chain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chain {
    /// The name of the cluster's directory in the archive. Each history has its own directory, even if two
    /// histories have the same cluster ID.
    pub cluster: String,
    pub number: u64,
    /// The member that started the chain. Two members may choose the same number.
    pub member_id: u64,
}

impl Chain {
    pub fn parse(cluster: &str, directory: &str) -> Option<Self> {
        let (number, member_id) = directory.split_once('-')?;
        let number = number.parse().ok()?;
        let member_id = hex(member_id)?;
        Some(Self { cluster: cluster.to_owned(), number, member_id })
    }
}

/// Whether objects can be below a directory. An archive may share its place with other files.
pub(crate) fn is_archive_directory(path: &str) -> bool {
    let is_cluster = |name: &str| {
        name.split_once('-').is_some_and(|(id, rest)| hex(id).is_some() && hex(rest).is_some())
    };
    match *Vec::from_iter(path.split('/')) {
        [cluster] => is_cluster(cluster),
        [cluster, chain] | [cluster, chain, "base" | "log"] => {
            Chain::parse(cluster, chain).is_some()
        }
        _ => false,
    }
}

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:06}-{:016x}", self.cluster, self.number, self.member_id)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Base,
    /// The log entries from index `first` on. `checksum` is the checksum of the last entry, and shows whether
    /// a member's log continues this segment.
    Segment {
        first: u64,
        checksum: u64,
    },
}

/// The identity of a cluster's history, and where it comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct History {
    pub id: u64,
    pub ancestor: Option<Ancestor>,
}

/// The history from which another history has branched off, and the revision at which it did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ancestor {
    pub id: u64,
    pub revision: u64,
    /// Whether `--force-new-cluster`, and not a restore, created the new history.
    pub is_forced: bool,
}

impl History {
    fn parse(text: &str) -> Option<Self> {
        match *Vec::from_iter(text.split('-')) {
            [id] => Some(Self { id: hex(id)?, ancestor: None }),
            [id, origin, ancestor, revision] => {
                let revision = revision.parse().ok()?;
                let is_forced = origin == "forced";
                let ancestor = Some(Ancestor { id: hex(ancestor)?, revision, is_forced });
                Some(Self { id: hex(id)?, ancestor })
            }
            _ => None,
        }
    }
}

impl Ancestor {
    pub fn origin(&self) -> &'static str {
        if self.is_forced { "forced" } else { "restored" }
    }
}

/// An object. It displays as its name, relative to the archive's URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    pub chain: Chain,
    pub kind: Kind,
    /// The position of the object's last log entry, with the time at which the uploader had applied that
    /// entry.
    pub end: Point,
    /// The original time in the object's name, if that time was wrong and `end` has a corrected time.
    pub wrong_time_ms: Option<u64>,
    pub is_encrypted: bool,
    /// A hash of the public keys to which the object is encrypted. Names of format 1 have no such hash.
    pub recipients: Option<u32>,
    /// The history that the object belongs to. Only the name of a base snapshot has it, from format 2 on.
    pub history: Option<History>,
    /// Whether this is the first segment of a chain whose writer's log differed from the previous chain. Only
    /// names of format 2 record this.
    pub is_fork: bool,
    /// The object's size in the archive, or 0 if the object does not come from a listing.
    pub bytes: u64,
}

impl Object {
    /// An object that is not encrypted, with a name of format 1.
    pub fn new(chain: Chain, kind: Kind, end: Point) -> Self {
        Self {
            chain,
            kind,
            end,
            wrong_time_ms: None,
            is_encrypted: false,
            recipients: None,
            history: None,
            is_fork: false,
            bytes: 0,
        }
    }

    /// `None` for a name that no member writes.
    pub fn parse(name: &str, bytes: u64) -> Option<Self> {
        let [cluster, chain, _, file] = *Vec::from_iter(name.split('/')) else { return None };
        let (stem, extensions) = file.split_once('.')?;
        let [index, revision, time_ms, ref rest @ ..] = *Vec::from_iter(stem.split('-')) else {
            return None;
        };
        // Leaves room to add to them.
        let number = |text: &str| text.parse::<i64>().ok()?.try_into().ok();
        let end =
            Point { index: number(index)?, revision: number(revision)?, time_ms: number(time_ms)? };
        let kind = match rest {
            [first, checksum] => Kind::Segment { first: number(first)?, checksum: hex(checksum)? },
            _ => Kind::Base,
        };
        let mut object = Self { bytes, ..Self::new(Chain::parse(cluster, chain)?, kind, end) };
        for extension in extensions.split('.') {
            match extension.split_at_checked(1)? {
                ("h", history) => object.history = History::parse(history),
                ("k", recipients) => object.recipients = u32::from_str_radix(recipients, 16).ok(),
                ("f", "ork") => object.is_fork = true,
                _ => object.is_encrypted = extension == "age",
            }
        }
        (object.to_string() == name && object.first() <= end.index).then_some(object)
    }

    /// The index of a segment's first entry, or of a base.
    pub fn first(&self) -> u64 {
        match self.kind {
            Kind::Base => self.end.index,
            Kind::Segment { first, .. } => first,
        }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Point { index, revision, time_ms } = self.end;
        let time_ms = self.wrong_time_ms.unwrap_or(time_ms);
        let directory = if self.kind == Kind::Base { "base" } else { "log" };
        write!(f, "{}/{directory}/{index:020}-{revision}-{time_ms}", self.chain)?;
        if let Kind::Segment { first, checksum } = self.kind {
            write!(f, "-{first}-{checksum:016x}")?;
        }
        if let Some(History { id, ancestor }) = self.history {
            write!(f, ".h{id:016x}")?;
            if let Some(ancestor) = ancestor {
                write!(f, "-{}-{:016x}-{}", ancestor.origin(), ancestor.id, ancestor.revision)?;
            }
        }
        if self.is_fork {
            f.write_str(".fork")?;
        }
        if let Some(recipients) = self.recipients {
            write!(f, ".k{recipients:08x}")?;
        }
        f.write_str(if self.is_encrypted { ".lz4.age" } else { ".lz4" })
    }
}

fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}
