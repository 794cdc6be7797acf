//! The names of objects. A name has everything that choosing objects needs, so that no private key
//! is needed to list or expire them.

use std::fmt;

use chrono::{DateTime, SecondsFormat};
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
    let time = i64::try_from(time_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or(format!("{time_ms} ms"), |it| it.to_rfc3339_opts(SecondsFormat::Millis, true))
}

/// The directory for one unbroken part of a log. A gap starts a new chain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chain {
    /// The cluster's directory. A restored cluster has another, even if it has the same ID.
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

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:06}-{:016x}", self.cluster, self.number, self.member_id)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Base,
    /// The entries from `first` on. The checksum of the last shows whether a log continues them.
    Segment {
        first: u64,
        checksum: u64,
    },
}

/// An object. It displays as its name, relative to the archive's URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    pub chain: Chain,
    pub kind: Kind,
    /// The last entry that it holds, and when the uploader had applied it.
    pub end: Point,
    pub is_encrypted: bool,
    /// The stored size. 0 until it is listed.
    pub bytes: u64,
}

impl Object {
    /// `None` for a name that no member writes.
    pub fn parse(name: &str, bytes: u64) -> Option<Self> {
        let [cluster, chain, _, file] = *Vec::from_iter(name.split('/')) else { return None };
        let (stem, extension) = file.split_once('.')?;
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
        let chain = Chain::parse(cluster, chain)?;
        let is_encrypted = extension.ends_with(".age");
        let object = Self { chain, kind, end, is_encrypted, bytes };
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
        let directory = if self.kind == Kind::Base { "base" } else { "log" };
        write!(f, "{}/{directory}/{index:020}-{revision}-{time_ms}", self.chain)?;
        if let Kind::Segment { first, checksum } = self.kind {
            write!(f, "-{first}-{checksum:016x}")?;
        }
        f.write_str(if self.is_encrypted { ".lz4.age" } else { ".lz4" })
    }
}

fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}
