//! Reads and writes etcd's database files: the subset of the bbolt format that etcd uses.
//!
//! A file is a sequence of pages. Pages 0 and 1 are *meta pages* (the one with the higher
//! transaction ID wins), one page is the *free list*, and the rest are the *branch* and *leaf*
//! pages of B+ trees: one tree of buckets, and one tree of rows per bucket. Content that does not
//! fit in a page *overflows* into the following pages. Nested buckets are not supported, because
//! etcd does not use them.
//!
//! # Writing
//!
//! [`Writer`] takes rows bucket by bucket, in ascending key order, and writes pages in one pass. It
//! buffers one page per tree level. Only the meta pages need special handling, because they come
//! first in the file but point to the pages written last:
//!
//! - For a file, use [`Writer::seeking`]; [`Writer::finish_seeking`] seeks back and writes them.
//! - For a stream, first pass the rows to [`Writer::measuring`] to get the [`Layout`] (and the file
//!   size, which a snapshot stream needs for `remaining_bytes`), then pass them again to
//!   [`Writer::streaming`]. If the rows change between the passes, `finish` returns an error; it
//!   never produces a corrupt file silently.
//!
//! ```
//! # fn main() -> Result<(), bolt::WriteError> {
//! let mut writer = bolt::Writer::measuring();
//! writer.bucket(b"key")?;
//! writer.row(b"name", b"value")?;
//! let layout = writer.finish()?;
//!
//! let mut stream = Vec::new();
//! let mut writer = bolt::Writer::streaming(&mut stream, &layout)?;
//! writer.bucket(b"key")?;
//! writer.row(b"name", b"value")?;
//! writer.finish()?;
//! assert_eq!(stream.len() as u64, layout.bytes());
//!
//! let database = bolt::Database::open(stream)?;
//! let mut rows = database.rows(b"key")?.expect("the bucket");
//! assert_eq!(rows.next()?, Some((&b"name"[..], &b"value"[..])));
//! # Ok(())
//! # }
//! ```
//!
//! # Reading
//!
//! [`Database::open`] takes any random-access [`Source`], such as a file or a byte vector.
//! [`Database::rows`] iterates over a bucket in order, [`Database::verify`] checks the whole file
//! and its free list, and [`Database::audit`] does both while reading each page once. All input is
//! validated: a corrupt file yields a [`ReadError`] with the page and the reason, never a panic, an
//! infinite loop or an oversized allocation. Data after the last page (the SHA-256 that `snapshot
//! save` appends) is ignored.

mod error;
mod freelist;
mod meta;
mod page;
mod reader;
mod rows;
mod source;
#[cfg(test)]
mod tests;
mod tree;
mod writer;

pub use error::{Damage, ReadError, WriteError};
pub use reader::{Audit, Database};
pub use rows::Rows;
pub use source::Source;
pub use writer::{Layout, Writer};

/// The page size that the writer uses, in bytes. etcd uses it on almost every platform. The reader
/// accepts other sizes too.
pub const PAGE_BYTES: usize = 4096;
/// The maximum key length in bytes, as in bbolt.
pub const KEY_BYTES_MAX: usize = 32_768;
/// The maximum value length in bytes, far above etcd's request size limit.
pub const VALUE_BYTES_MAX: usize = 512 << 20;
/// Limits on the number of buckets and the length of their names. etcd has a dozen, with short
/// names.
pub const BUCKETS_MAX: usize = 1024;
pub const BUCKET_NAME_BYTES_MAX: usize = 256;
/// The maximum size of a page including its overflow pages, in bytes.
const PAGE_RUN_BYTES_MAX: u64 = VALUE_BYTES_MAX as u64 + (1 << 20);
/// The maximum tree depth: enough for 2^64 rows at two elements per page.
const DEPTH_MAX: usize = 64;
