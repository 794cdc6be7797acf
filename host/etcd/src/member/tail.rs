//! Follows the WAL of a running etcd member.
//!
//! etcd finishes writing a WAL file before the next file gets its final name. Only in the newest file can an
//! unreadable record be a write in progress, so such a record is read again later.
//!
//! Invariant: an entry is returned only once no later record can replace it.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufReader, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use prost::Message;

use super::error::MemberError;
use super::log::{Entry, HardState, NORMAL, Position};
use super::request::{self, Effect, Write};
use super::wal::{self, Frame};

pub struct Tail {
    directory: PathBuf,
    path: PathBuf,
    file: BufReader<File>,
    offset: u64,
    crc: u32,
    /// The last entry that has been returned or skipped.
    index: u64,
    commit_index: u64,
    /// The entries after `index` that have been read. Reading stops once the first of them is committed.
    entries: VecDeque<Entry>,
    minor_version: u32,
}

impl Tail {
    pub(super) fn open(
        directory: &Path,
        index: u64,
        minor_version: u32,
    ) -> Result<Self, MemberError> {
        let begins_before =
            |path: &PathBuf| numbers(path).is_some_and(|(_, first)| first <= index + 1);
        let path = wal::files(directory)?.into_iter().rfind(begins_before);
        let path = path.ok_or(MemberError::Purged(index + 1))?;
        Ok(Self {
            directory: directory.to_owned(),
            file: BufReader::new(File::open(&path).map_err(MemberError::io(&path))?),
            path,
            offset: 0,
            crc: 0,
            index,
            commit_index: index,
            entries: VecDeque::new(),
            minor_version,
        })
    }

    /// The index up to which it has returned all writes.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The next write up to `committed`, which is etcd's term and commit index at some moment. `None` if
    /// there is none, or if etcd has yet to write it.
    pub fn next(&mut self, committed: Position) -> Result<Option<Write>, MemberError> {
        while self.index < committed.index {
            // etcd does not flush a new commit index by itself. A log that reaches that term agrees with its leader's.
            let is_current = self.entries.back().is_some_and(|last| last.term >= committed.term);
            let is_final = is_current || self.index < self.commit_index;
            let entry = if is_final { self.entries.pop_front() } else { None };
            let Some(Entry { kind, index, data, .. }) = entry else {
                if self.read_record()? || self.read_on()? {
                    continue;
                }
                break;
            };
            if index != self.index + 1 {
                return Err(MemberError::Purged(self.index + 1));
            }
            self.index = index;
            if kind != NORMAL {
                continue;
            }
            match request::effect(&data).map_err(|reason| MemberError::entry(index, reason))? {
                Effect::Write(request) => {
                    return Ok(Some(Write {
                        index,
                        request: *request,
                        minor_version: self.minor_version,
                    }));
                }
                Effect::WriteV2Key => return Err(MemberError::entry(index, request::V2_KEY)),
                Effect::None | Effect::Publish { .. } | Effect::SetVersion(_) => {}
            }
        }
        Ok(None)
    }

    /// Returns false at the end of what is written.
    fn read_record(&mut self) -> Result<bool, MemberError> {
        let frame = wal::next(&mut self.file, &mut self.offset, &mut self.crc);
        let Frame::Valid(record) = frame.map_err(MemberError::io(&self.path))? else {
            self.file.seek(SeekFrom::Start(self.offset)).map_err(MemberError::io(&self.path))?;
            return Ok(false);
        };
        let damaged = |error| MemberError::damaged(&self.path, error);
        if record.kind == wal::HARD_STATE {
            self.commit_index = HardState::decode(record.data).map_err(damaged)?.commit;
        } else if record.kind == wal::ENTRY {
            let entry = Entry::decode(record.data).map_err(damaged)?;
            self.entries.truncate(self.entries.partition_point(|it| it.index < entry.index));
            if entry.index > self.index {
                self.entries.push_back(entry);
            }
        }
        Ok(true)
    }

    /// Moves towards the next file. Returns false if there is none.
    fn read_on(&mut self) -> Result<bool, MemberError> {
        let Some(next) = wal::files(&self.directory)?.into_iter().find(|it| *it > self.path) else {
            return Ok(false);
        };
        // etcd may have finished this file since the last read.
        if self.read_record()? {
            return Ok(true);
        }
        if numbers(&next).map(|it| it.0) != numbers(&self.path).map(|it| it.0 + 1) {
            return Err(MemberError::Purged(self.index + 1));
        }
        self.file = BufReader::new(File::open(&next).map_err(MemberError::io(&next))?);
        (self.path, self.offset) = (next, 0);
        Ok(true)
    }
}

/// A file's number, and the index of its first entry.
fn numbers(path: &Path) -> Option<(u64, u64)> {
    let (sequence, index) = path.file_stem()?.to_str()?.split_once('-')?;
    Some((u64::from_str_radix(sequence, 16).ok()?, u64::from_str_radix(index, 16).ok()?))
}
