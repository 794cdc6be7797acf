//! Errors of the writer and the reader.

use std::io;

/// An error while writing a database file.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("failed to write database file: {0}")]
    Io(#[from] io::Error),
    /// A row was added before any bucket.
    #[error("row added before any bucket")]
    NoBucket,
    /// Keys must be in ascending order, or lookups would miss them.
    #[error("keys in bucket {bucket:?} are not in ascending order")]
    Order { bucket: String },
    #[error("duplicate bucket {bucket:?}")]
    BucketTwice { bucket: String },
    #[error("{what} has {bytes} bytes; it must have {least} to {most}")]
    Length { what: &'static str, bytes: usize, least: usize, most: usize },
    #[error("more than {} buckets", crate::BUCKETS_MAX)]
    Buckets,
    /// The rows of the second pass differ from those of the first.
    #[error("rows changed since they were measured: {measured} pages planned, {written} written")]
    Changed { measured: u64, written: u64 },
    /// Only for examples and tests that read back their output.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// An error while reading a database file.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("failed to read database file: {0}")]
    Io(#[from] io::Error),
    #[error("not a usable etcd database file: page {page}: {damage}")]
    Damaged { page: u64, damage: Damage },
}

impl ReadError {
    pub(crate) fn at(page: u64, damage: Damage) -> Self {
        Self::Damaged { page, damage }
    }
}

/// The kind of corruption found in a page.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("neither meta page is valid ({first}; {second})")]
    NoMeta { first: &'static str, second: &'static str },
    #[error("the file is truncated: {bytes} bytes, expected {needed}")]
    Truncated { bytes: u64, needed: u64 },
    #[error("out of bounds: the file has {pages} pages")]
    Outside { pages: u64 },
    #[error("its header has page ID {own}")]
    Id { own: u64 },
    #[error("its type is {flags:#x}, expected {wanted}")]
    Type { flags: u16, wanted: &'static str },
    #[error("referenced twice")]
    UsedTwice,
    #[error("neither reachable nor on the free list")]
    Lost,
    #[error("both in use and on the free list")]
    UsedAndFree,
    #[error("too large: {bytes} bytes including overflow pages, the limit is {most}")]
    Overflow { bytes: u64, most: u64 },
    #[error("its {count} elements do not fit in the page")]
    Count { count: u64 },
    #[error("empty branch page")]
    EmptyBranch,
    #[error("empty leaf page below a branch")]
    EmptyLeaf,
    #[error("element {at} extends beyond the page")]
    Element { at: usize },
    #[error("the data of element {at} is not contiguous with the preceding data")]
    Gap { at: usize },
    #[error("element {at} has a key of {bytes} bytes")]
    KeyLength { at: usize, bytes: usize },
    #[error("the key of element {at} is out of order")]
    Order { at: usize },
    #[error("the tree is deeper than {} pages", crate::DEPTH_MAX)]
    Depth,
    #[error("element {at} is a bucket, expected a row")]
    Nested { at: usize },
    #[error("element {at} is a row, expected a bucket")]
    NoBucket { at: usize },
    #[error("element {at} has an invalid bucket header")]
    BucketHeader { at: usize },
    #[error("more than {} buckets", crate::BUCKETS_MAX)]
    Buckets,
}
