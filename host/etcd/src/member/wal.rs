//! Reads the records of etcd's WAL files.
//!
//! A file is a sequence of frames: an 8-byte header with the length and the padding, a record, and
//! the padding. A zero header ends the file, which etcd preallocates. Each record has the CRC-32C
//! of all data so far, continued from file to file.
//!
//! As in etcd, an unreadable record at the end of the last file is an interrupted write if the file
//! ends within it or one of its sectors is all zeros. Any other is damage.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use instar_storage::takeover::FENCE;
use prost::Message;
use rustix::process::{FlockType, fcntl_getlk};

use super::error::MemberError;
use crate::limits;

const HEADER_BYTES: u64 = 8;
const SECTOR_BYTES: u64 = 512;

pub const METADATA: i64 = 1;
pub const ENTRY: i64 = 2;
pub const HARD_STATE: i64 = 3;
pub const CRC: i64 = 4;
pub const SNAPSHOT: i64 = 5;

/// `walpb.Record`.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    #[prost(int64, tag = "1")]
    pub kind: i64,
    #[prost(uint32, tag = "2")]
    pub crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
}

/// Passes every record except the checksums to `visit`, which returns a reason to reject it.
pub fn read(
    directory: &Path,
    mut visit: impl FnMut(Record) -> Result<(), String>,
) -> Result<(), MemberError> {
    let paths = files(directory)?;
    let mut crc = 0;
    for (number, path) in paths.iter().enumerate() {
        let mut file = BufReader::new(File::open(path).map_err(MemberError::io(path))?);
        let mut offset = 0;
        loop {
            let at = offset;
            let damaged = |reason: &str| MemberError::damaged(path, format!("byte {at}: {reason}"));
            match next(&mut file, &mut offset, &mut crc).map_err(MemberError::io(path))? {
                Frame::Valid(record) if record.kind == CRC => {}
                Frame::Valid(record) => visit(record).map_err(|reason| damaged(&reason))?,
                Frame::End => break,
                Frame::Torn if number + 1 == paths.len() => break,
                Frame::Torn => return Err(damaged("a record is incomplete")),
                Frame::Damaged(reason) => return Err(damaged(reason)),
            }
        }
    }
    Ok(())
}

/// A copy of a data directory may still name the `--wal-dir` of a running member, which locks its newest file.
/// Missing files are no error here: `read` reports them.
pub fn check_unused(directory: &Path) -> Result<(), MemberError> {
    let Some((_, path)) = numbered_files(directory)?.pop() else { return Ok(()) };
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file.map_err(MemberError::io(&path))?,
    };
    match fcntl_getlk(&file, &FlockType::ReadLock.into()) {
        Ok(Some(_)) => Err(MemberError::InUse(path)),
        // On a file system without such locks, etcd holds none either.
        Ok(None) | Err(_) => Ok(()),
    }
}

/// The WAL files in order, each with the number in its name. A missing directory has none.
fn numbered_files(directory: &Path) -> Result<Vec<(u64, PathBuf)>, MemberError> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries.and_then(Iterator::collect),
    };
    let sequence = |entry: &fs::DirEntry| {
        let name = entry.file_name().into_string().ok().filter(|name| name != FENCE)?;
        let (sequence, _) = name.strip_suffix(".wal")?.split_once('-')?;
        Some((u64::from_str_radix(sequence, 16).ok()?, entry.path()))
    };
    let entries: Vec<fs::DirEntry> = entries.map_err(MemberError::io(directory))?;
    let mut files: Vec<(u64, PathBuf)> = entries.iter().filter_map(sequence).collect();
    files.sort();
    Ok(files)
}

/// The WAL files in order. Their names start with consecutive numbers.
pub fn files(directory: &Path) -> Result<Vec<PathBuf>, MemberError> {
    let files = numbered_files(directory)?;
    if let Some(pair) = files.windows(2).find(|pair| pair[1].0 - pair[0].0 != 1) {
        return Err(MemberError::damaged(&pair[1].1, "the file before it is missing"));
    }
    if files.is_empty() {
        Err(MemberError::NoWal(directory.to_owned()))
    } else {
        Ok(files.into_iter().map(|(_, path)| path).collect())
    }
}

pub enum Frame {
    Valid(Record),
    End,
    Torn,
    Damaged(&'static str),
}

/// Reads the frame at `offset`, and advances `offset` and `crc` if it is valid.
pub fn next(file: &mut impl Read, offset: &mut u64, crc: &mut u32) -> io::Result<Frame> {
    let header = read_up_to(file, HEADER_BYTES)?;
    if header.iter().all(|byte| *byte == 0) {
        return Ok(Frame::End);
    }
    let Ok(header) = header.try_into().map(u64::from_le_bytes) else { return Ok(Frame::Torn) };
    let length = header & (u64::MAX >> 8);
    let flags = header >> 56;
    let padding = if flags & 0x80 == 0 { 0 } else { flags & 7 };
    if length > limits::ETCD_RECORD_BYTES || !(length + padding).is_multiple_of(8) {
        return Ok(Frame::Damaged("a record has an invalid length"));
    }
    let frame = Bytes::from(read_up_to(file, length + padding)?);
    if (frame.len() as u64) < length + padding {
        return Ok(Frame::Torn);
    }
    let start = *offset + HEADER_BYTES;
    let checked = Record::decode(frame.slice(..length as usize)).ok().filter(|record| {
        match record.kind {
            // The first file that etcd has kept continues from one that it has deleted.
            CRC => *crc == 0 || *crc == record.crc,
            _ => continue_crc(*crc, &record.data) == record.crc,
        }
    });
    Ok(match checked {
        Some(record) => {
            *offset = start + length + padding;
            *crc = record.crc;
            Frame::Valid(record)
        }
        None if has_zero_sector(&frame, start) => Frame::Torn,
        None => Frame::Damaged("a record's checksum is wrong"),
    })
}

/// Allocates only as much as the file holds, whatever a damaged length claims.
fn read_up_to(file: &mut impl Read, bytes: u64) -> io::Result<Vec<u8>> {
    let mut read = Vec::with_capacity(bytes.min(limits::FILE_WRITE_BYTES as u64) as usize);
    file.take(bytes).read_to_end(&mut read)?;
    Ok(read)
}

pub fn continue_crc(crc: u32, data: &[u8]) -> u32 {
    crc32c::crc32c_append(crc, data)
}

/// Whether a sector's part of `frame`, which starts at `offset` in the file, is all zeros.
fn has_zero_sector(frame: &[u8], offset: u64) -> bool {
    let in_first = (SECTOR_BYTES - offset % SECTOR_BYTES) as usize;
    let (first, rest) = frame.split_at(in_first.min(frame.len()));
    let mut sectors = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES as usize));
    sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}
