//! A file that makes etcd exit when it is started on an Instar data directory.
//!
//! Without WAL files, etcd would start an empty cluster with the same IDs. With this one, it fails
//! to read its log: the name sorts after every real file and fits no index, and the content is no
//! valid record. Its directory, `member/wal`, also tells k3s that the member is initialised.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use crate::file::sync_directory;
use crate::private::{create_private, create_private_directory};

pub const FENCE: &str = "ffffffffffffffff-ffffffffffffffff.wal";
/// etcd's default WAL directory, within `member`.
pub(crate) const WAL: &str = "wal";

/// Its length is a multiple of 8, as that of a frame. The first byte is not valid in protobuf.
const TEXT: &[u8; 64] = b"Owned by Instar. This file keeps etcd from starting here.      \n";

/// Durably creates the file in a WAL directory, unless it exists.
pub(crate) fn create(directory: &Path) -> io::Result<()> {
    let path = directory.join(FENCE);
    if path.exists() {
        return Ok(());
    }
    // The parent of an existing --wal-dir need not be readable.
    if !directory.exists() {
        create_private_directory(directory)?;
        sync_directory(directory)?;
    }
    let unfinished = directory.join("fence.new");
    let mut file = create_private(&unfinished)?;
    file.write_all(&[&(TEXT.len() as u64).to_le_bytes()[..], TEXT].concat())?;
    file.sync_all()?;
    fs::rename(unfinished, &path)?;
    sync_directory(&path)
}
