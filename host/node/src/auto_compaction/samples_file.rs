//! Keeps the samples of periodic compaction in a file, so that a restart keeps them.
//!
//! The file is not synced. An older copy has lower ages, and a damaged one counts as empty. Both
//! only delay a compaction.
//!
//! `member/compaction` holds `INSTARAC`, the version 1 (4 bytes), pairs of a revision and its minimum age in
//! milliseconds (8 bytes each), and the checksum of all that (8 bytes). It is rewritten through `compaction.new`.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use instar_env::thread::spawn_blocking;
use instar_storage::create_private;
use xxhash_rust::xxh3::xxh3_64;

use super::periodic::Sample;

const FILE: &str = "compaction";
const UNFINISHED: &str = "compaction.new";
/// A magic number and a version.
const HEADER: &[u8; 12] = b"INSTARAC\x01\0\0\0";

pub(super) struct SamplesFile {
    directory: PathBuf,
    /// What the file has. `None` after a failed write, which has been logged.
    saved: Option<Vec<Sample>>,
}

impl SamplesFile {
    /// Also returns the samples of the last process.
    pub async fn open(directory: PathBuf) -> (Self, Vec<Sample>) {
        let path = directory.join(FILE);
        let samples = match blocking(move || read(&path)).await {
            Ok(samples) => samples,
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot read the schedule of auto compaction; the retention starts again now"
                );
                Vec::new()
            }
        };
        (Self { directory, saved: Some(samples.clone()) }, samples)
    }

    /// Writes the samples if they have changed. Compaction goes on after a failure, because it is
    /// what frees a full disk.
    pub async fn save(&mut self, samples: &[Sample]) {
        if self.saved.as_deref() == Some(samples) {
            return;
        }
        let (directory, bytes) = (self.directory.clone(), encode(samples));
        match blocking(move || write(&directory, &bytes)).await {
            Ok(()) => self.saved = Some(samples.to_vec()),
            Err(error) => {
                if self.saved.is_some() {
                    tracing::warn!(%error, "cannot save the schedule of auto compaction; retrying");
                }
                self.saved = None;
            }
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

fn read(path: &Path) -> io::Result<Vec<Sample>> {
    match fs::read(path) {
        Ok(bytes) => decode(&bytes).ok_or_else(|| {
            io::Error::new(ErrorKind::InvalidData, format!("{} is damaged", path.display()))
        }),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn write(directory: &Path, bytes: &[u8]) -> io::Result<()> {
    create_private(&directory.join(UNFINISHED))?.write_all(bytes)?;
    fs::rename(directory.join(UNFINISHED), directory.join(FILE))
}

fn encode(samples: &[Sample]) -> Vec<u8> {
    let mut bytes = HEADER.to_vec();
    for Sample { revision, age } in samples {
        bytes.extend(revision.to_le_bytes());
        bytes.extend(u64::try_from(age.as_millis()).unwrap_or(u64::MAX).to_le_bytes());
    }
    let checksum = xxh3_64(&bytes);
    bytes.extend(checksum.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Vec<Sample>> {
    let (content, checksum) = bytes.split_last_chunk::<8>()?;
    if xxh3_64(content) != u64::from_le_bytes(*checksum) {
        return None;
    }
    let (numbers, _) = content.strip_prefix(HEADER)?.as_chunks::<8>();
    let sample = |[revision, age_ms]: &[[u8; 8]; 2]| Sample {
        revision: i64::from_le_bytes(*revision),
        age: Duration::from_millis(u64::from_le_bytes(*age_ms)),
    };
    Some(numbers.as_chunks::<2>().0.iter().map(sample).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_survive_and_any_damage_is_detected() {
        let sample = |revision, age_ms| Sample { revision, age: Duration::from_millis(age_ms) };
        let samples = vec![sample(1, 3_600_000), sample(1 << 40, 0)];
        let bytes = encode(&samples);
        assert_eq!(decode(&bytes), Some(samples));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), None, "a wrong byte at {at}");
            assert_eq!(decode(&bytes[..at]), None, "cut at {at}");
        }
    }
}
