//! Opens a backup file, which may be encrypted, and checks it.

use std::fs::File;
use std::io::{self, Seek};
use std::os::unix::fs::FileExt;
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};
use bolt::Database;
use instar_archive::envelope::{self, Identities, ReadError};
use instar_etcd::backup::{Backup, RowSink};

use super::{CHECKSUM_BYTES, SECTOR_BYTES};
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::go;

/// The read size for computing the checksum.
const READ_BYTES: usize = 1 << 20;

/// Scripts for etcd back up a member by copying its `member/snap/db`.
pub fn check_not_placeholder(path: &str, file: &File) -> Result<(), Failure> {
    if !instar_storage::is_placeholder(file) {
        return Ok(());
    }
    let message =
        format!("{path} is not a backup: Instar's member/snap/db is a placeholder without data");
    Err(Failure::error(message).with_hint("make backups with `instarctl snapshot save`"))
}

/// If `stored` is encrypted, decrypts it with `--identity` to a file without a name in `directory`.
pub fn decrypted(
    invocation: &Invocation,
    path: &str,
    stored: File,
    directory: &Path,
) -> Result<File, Failure> {
    check_not_placeholder(path, &stored)?;
    if !envelope::is_encrypted(&stored) {
        return Ok(stored);
    }
    let identities = Identities::read(&invocation.list("identity"));
    let identities = identities.map_err(|error| Failure::error(error.to_string()))?;
    let unreadable = |error: ReadError| Failure::error(format!("{path} {error}"));
    let mut reader = identities.decrypt(stored).map_err(unreadable)?;
    let unwritable = |error: io::Error| {
        let why = go::io_error(&error);
        Failure::error(format!("cannot decrypt {path} into {}: {why}", directory.display()))
    };
    let mut file = instar_storage::create_unnamed(directory).map_err(unwritable)?;
    match io::copy(&mut reader, &mut file) {
        Ok(_) => file.rewind()?,
        // Errors of age have no code of the operating system.
        Err(error) if error.raw_os_error().is_none() => return Err(unreadable(error.into())),
        Err(error) => return Err(unwritable(error)),
    }
    Ok(file)
}

/// Makes the checks of a restore, and passes the rows to `sink`.
pub fn validate(file: File, sink: RowSink<'_>) -> Result<(), instar_etcd::backup::BackupError> {
    Backup::open(file)?.restore(0, sink).map(drop)
}

/// Whether replacing a file loses at most an earlier backup.
pub fn is_replaceable(file: File) -> bool {
    let is_empty = file.metadata().is_ok_and(|it| it.is_file() && it.len() == 0);
    is_empty || Backup::open(file).is_ok()
}

/// A file that was copied from etcd's data directory has none.
pub fn has_checksum(file: &File) -> Result<bool, Failure> {
    Ok(file.metadata()?.len() % SECTOR_BYTES == CHECKSUM_BYTES as u64)
}

/// Verifies the SHA-256 at the end of the file.
pub fn verify_checksum(file: &File) -> Result<(), Failure> {
    let bytes = file.metadata()?.len();
    if !has_checksum(file)? {
        let message = "snapshot missing hash but --skip-hash-check=false";
        let hint = "a file copied from a data directory has no hash: pass --skip-hash-check";
        return Err(Failure::error(message).with_hint(hint));
    }
    let mut digest = Context::new(&SHA256);
    let mut buffer = vec![0; READ_BYTES];
    let mut at = 0;
    let end = bytes - CHECKSUM_BYTES as u64;
    while at < end {
        let chunk = &mut buffer[..(end - at).min(READ_BYTES as u64) as usize];
        file.read_exact_at(chunk, at)?;
        digest.update(&*chunk);
        at += chunk.len() as u64;
    }
    let mut expected = [0; CHECKSUM_BYTES];
    file.read_exact_at(&mut expected, end)?;
    let found = digest.finish();
    if found.as_ref() == expected {
        return Ok(());
    }
    let numbers = |bytes: &[u8]| bytes.iter().map(u8::to_string).collect::<Vec<String>>().join(" ");
    let expected = numbers(&expected);
    let found = numbers(found.as_ref());
    let message = format!("expected sha256 [{expected}], got [{found}]");
    Err(Failure::error(message).with_hint(locate_damage(file)))
}

/// Locates the damage after a checksum mismatch, by verifying the pages.
fn locate_damage(file: &File) -> String {
    let opened = file.try_clone().map_err(bolt::ReadError::from).and_then(Database::open);
    match opened.and_then(|database| database.verify()) {
        Ok(()) => "all pages are valid: keys, values or the hash itself were modified".to_owned(),
        Err(damage) => damage.to_string(),
    }
}
