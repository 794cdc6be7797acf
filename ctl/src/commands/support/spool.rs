//! A temporary file of planned writes, which is read back one transaction at a time.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, IntoInnerError, Read, Seek, Write};
use std::marker::PhantomData;

use bytes::Bytes;
use prost::Message;

use crate::failure::Failure;

/// The size of a transaction's keys and values: a third of the server's default limit, because
/// each key is sent up to three times.
const BATCH_BYTES: usize = 512 << 10;

/// A message about one key.
pub trait Keyed: Message + Default {
    fn key(&self) -> &Bytes;
}

/// Messages in an unlinked file, so that nothing is left after an interruption.
pub struct Spool<T>(BufWriter<File>, PhantomData<T>);

impl<T: Keyed> Spool<T> {
    pub fn new() -> Result<Self, Failure> {
        Ok(Self(BufWriter::new(tempfile::tempfile().map_err(no_room)?), PhantomData))
    }

    pub fn push(&mut self, message: &T) -> Result<(), Failure> {
        let bytes = message.encode_to_vec();
        let length = self.0.write_all(&bytes.len().to_ne_bytes());
        length.and_then(|()| self.0.write_all(&bytes)).map_err(no_room)
    }

    pub fn finish(self) -> Result<Batches<T>, Failure> {
        let mut file = self.0.into_inner().map_err(IntoInnerError::into_error).map_err(no_room)?;
        file.rewind()?;
        Ok(Batches { file: BufReader::new(file), next: None })
    }
}

pub fn no_room(error: impl std::fmt::Display) -> Failure {
    Failure::error(format!("cannot write a temporary file: {error}"))
        .with_hint("set TMPDIR to a directory with room for the keys and values")
}

pub struct Batches<T> {
    file: BufReader<File>,
    /// A message that did not fit in the last batch.
    next: Option<T>,
}

impl<T: Keyed> Batches<T> {
    fn read(&mut self) -> Result<Option<T>, Failure> {
        if self.next.is_some() || self.file.fill_buf()?.is_empty() {
            return Ok(self.next.take());
        }
        let mut length = [0; size_of::<usize>()];
        self.file.read_exact(&mut length)?;
        let mut bytes = vec![0; usize::from_ne_bytes(length)];
        self.file.read_exact(&mut bytes)?;
        Ok(Some(T::decode(Bytes::from(bytes)).map_err(std::io::Error::from)?))
    }

    /// The next messages that fit in one transaction. `None` at the end.
    pub fn batch(&mut self, keys_max: usize) -> Result<Option<Vec<T>>, Failure> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut keys = HashSet::new();
        while let Some(message) = self.read()? {
            bytes += message.encoded_len();
            // A module can change a key twice in one revision, but a transaction cannot.
            let fits = keys.insert(message.key().clone()) && bytes <= BATCH_BYTES;
            if batch.len() == keys_max || !fits && !batch.is_empty() {
                self.next = Some(message);
                break;
            }
            batch.push(message);
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    /// Counts the batches, and starts again.
    pub fn count_batches(&mut self, keys_max: usize) -> Result<u64, Failure> {
        let mut count = 0;
        while self.batch(keys_max)?.is_some() {
            count += 1;
        }
        self.rewind()?;
        Ok(count)
    }

    /// Starts again, after the last batch.
    pub fn rewind(&mut self) -> Result<(), Failure> {
        Ok(self.file.rewind()?)
    }
}
