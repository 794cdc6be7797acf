//! Finds the free pages of the state file, so that they count as room while the disk is short of space.
//!
//! redb has no call that lists its free pages, and may write to the unallocated end of its file before it
//! reuses them. To find them, a second instance of redb opens the file as it would after a crash, and inserts
//! dummy rows until the file would have to grow. Its writes are intercepted and never reach the file. Each
//! page that it tried to fill with a dummy row is free.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend, TableDefinition};

use super::database::failed;
use super::pages::VerifiedFile;
use crate::StorageError;
use crate::file::Backend;

/// A row that takes 64 KiB of adjacent pages, and one that takes a single page.
static LARGE_ROW: [u8; 48 << 10] = [0x5a; _];
const SMALL_ROW_BYTES: usize = 3 << 10;

/// Searches in two runs. Large rows make the search fast, but miss the small gaps, and an instance of redb is
/// unusable after the first row that does not fit. So the first run counts how many large rows fit. The
/// second run inserts that many, and continues with small rows.
pub(crate) fn free_pages(file: &VerifiedFile) -> Result<Vec<Range<u64>>, StorageError> {
    let (large_rows, _) = fill(file, usize::MAX)?;
    Ok(fill(file, large_rows)?.1)
}

/// Returns how many rows fit, and their pages.
fn fill(file: &VerifiedFile, large_rows: usize) -> Result<(usize, Vec<Range<u64>>), StorageError> {
    let written = Arc::default();
    let backend = UnchangedFile { file: file.clone(), written: Arc::clone(&written) };
    let database =
        redb::Builder::new().set_cache_size(0).create_with_backend(backend).map_err(failed)?;
    let transaction = database.begin_write().map_err(failed)?;
    // Each row has a table of its own, so that redb never moves one or reads it back.
    let store = |number: usize| -> Result<(), redb::Error> {
        let row = if number < large_rows { &LARGE_ROW[..] } else { &LARGE_ROW[..SMALL_ROW_BYTES] };
        let name = format!("search-{number}");
        transaction.open_table(TableDefinition::<(), &[u8]>::new(&name))?.insert((), row)?;
        Ok(())
    };
    let mut rows = 0;
    loop {
        match store(rows) {
            Ok(()) => rows += 1,
            Err(redb::Error::Io(error)) if error.kind() == ErrorKind::FileTooLarge => break,
            Err(error) => return Err(failed(error)),
        }
    }
    Ok((rows, std::mem::take(&mut written.lock().rows)))
}

#[derive(Debug, Default)]
struct Written {
    rows: Vec<Range<u64>>,
    /// The header and the list of tables, by offset.
    others: BTreeMap<u64, Vec<u8>>,
}

/// A backend that reads the state file, records writes in memory instead of executing them, and refuses to
/// grow.
#[derive(Debug)]
struct UnchangedFile {
    file: VerifiedFile,
    written: Arc<Mutex<Written>>,
}

impl StorageBackend for UnchangedFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let written = self.written.lock();
        let Some(content) = written.others.get(&offset) else {
            return Ok(self.file.read(offset, out)?);
        };
        out.copy_from_slice(
            content.get(..out.len()).ok_or(io::Error::from(ErrorKind::UnexpectedEof))?,
        );
        Ok(())
    }

    fn set_len(&self, _: u64) -> Result<(), BackendError> {
        Err(io::Error::from(ErrorKind::FileTooLarge).into())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut written = self.written.lock();
        if data.get(SMALL_ROW_BYTES / 2..SMALL_ROW_BYTES) == Some(&LARGE_ROW[..SMALL_ROW_BYTES / 2])
        {
            written.rows.push(offset..offset + data.len() as u64);
        } else {
            written.others.insert(offset, data.to_vec());
        }
        Ok(())
    }
}
