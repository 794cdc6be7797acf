//! Size-based log rotation, as in etcd: `server.log` is renamed to
//! `server-2026-01-31T12-00-00.000.log` (in UTC), and a new file is started.
//!
//! No line is lost: if rotation fails, the file keeps growing.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::civil::DateTime;
use jiff::{SignedDuration, Timestamp};

use crate::LogRotation;

const PRIVATE: u32 = 0o600;

/// The time in the name of a rotated file, as in etcd.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const COMPRESSED: &str = ".gz";

/// A log file. Each write must consist of whole lines.
pub struct RotatingFile {
    path: PathBuf,
    rotation: LogRotation,
    file: File,
    bytes: u64,
    /// The thread that compresses and removes rotated files.
    cleanup: Option<JoinHandle<()>>,
}

impl RotatingFile {
    /// As in etcd, this creates the file's directory.
    ///
    /// # Errors
    /// The file cannot be opened for appending.
    pub fn open(path: &Path, rotation: &LogRotation) -> io::Result<RotatingFile> {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let file = append_to(path)?;
        let bytes = file.metadata()?.len();
        let (path, rotation) = (path.to_owned(), rotation.clone());
        Ok(RotatingFile { path, rotation, file, bytes, cleanup: None })
    }

    fn rotate(&mut self) -> io::Result<()> {
        let mut now = Timestamp::now();
        let backups = Backups::of(&self.path);
        let taken = backups.files()?;
        while taken.iter().any(|(time, _)| *time == timestamp(now)) {
            now += SignedDuration::from_millis(1);
        }
        fs::rename(&self.path, backups.path_at(now))?;
        self.file = append_to(&self.path)?;
        if self.cleanup.as_ref().is_none_or(JoinHandle::is_finished) {
            let rotation = self.rotation.clone();
            let clear = move || {
                if let Err(error) = backups.clear(&rotation, now) {
                    tracing::warn!(%error, "failed to compress or remove old log files");
                }
            };
            self.cleanup =
                Some(std::thread::Builder::new().name("log-files".to_owned()).spawn(clear)?);
        }
        Ok(())
    }
}

impl Write for RotatingFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.bytes > 0 && self.bytes + line.len() as u64 > self.rotation.max_bytes {
            if let Err(error) = self.rotate() {
                tracing::warn!(%error, "failed to rotate the log file; it keeps growing");
            }
            // Reset after a failure too, so that the retry comes after another full file's worth.
            self.bytes = 0;
        }
        let written = self.file.write(line)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Opens a log, which can hold keys, with mode 0600. If an existing file is open only to its group, that is
/// the operator's choice.
pub(super) fn append_to(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().create(true).append(true).mode(PRIVATE).open(path)?;
    // A link such as /dev/stdout leads to a file that someone else has chosen.
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_file()
        && metadata.mode() & 0o007 != 0
        && let Err(error) = file.set_permissions(Permissions::from_mode(PRIVATE))
    {
        eprintln!("warning: other users can read {}: {error}", path.display());
    }
    Ok(file)
}

/// The rotated files of one log: in its directory, with its stem and extension.
struct Backups {
    directory: PathBuf,
    prefix: String,
    suffix: String,
}

impl Backups {
    fn of(path: &Path) -> Backups {
        let text = |part: Option<&std::ffi::OsStr>| {
            part.map(|part| part.to_string_lossy().into_owned()).unwrap_or_default()
        };
        let suffix = text(path.extension());
        Backups {
            directory: path.parent().unwrap_or(Path::new("")).to_owned(),
            prefix: text(path.file_stem()) + "-",
            suffix: if suffix.is_empty() { suffix } else { format!(".{suffix}") },
        }
    }

    fn path_at(&self, time: Timestamp) -> PathBuf {
        self.directory.join(format!("{}{}{}", self.prefix, timestamp(time), self.suffix))
    }

    /// The rotated files and their timestamps, newest first.
    fn files(&self) -> io::Result<Vec<(String, PathBuf)>> {
        let directory =
            if self.directory.as_os_str().is_empty() { Path::new(".") } else { &self.directory };
        let mut files = Vec::new();
        for entry in fs::read_dir(directory)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let plain = name.strip_suffix(COMPRESSED).unwrap_or(&name);
            let time =
                plain.strip_prefix(&self.prefix).and_then(|it| it.strip_suffix(&self.suffix));
            if let Some(time) = time.filter(|time| is_timestamp(time)) {
                files.push((time.to_owned(), self.directory.join(&name)));
            }
        }
        files.sort_unstable();
        files.reverse();
        Ok(files)
    }

    /// Removes files that exceed the count or age limit, and compresses the others.
    fn clear(&self, rotation: &LogRotation, now: Timestamp) -> io::Result<()> {
        let days = i64::try_from(rotation.max_age_days).unwrap_or(i64::MAX);
        let oldest =
            now.checked_sub(SignedDuration::from_hours(24 * days.min(100_000))).ok().map(timestamp);
        for (number, (time, path)) in (1..).zip(self.files()?) {
            let is_old = days > 0 && oldest.as_ref().is_some_and(|oldest| time < *oldest);
            if is_old || (rotation.max_backups > 0 && number > rotation.max_backups) {
                fs::remove_file(path)?;
            } else if rotation.compress && !path.to_string_lossy().ends_with(COMPRESSED) {
                compress(&path)?;
            }
        }
        Ok(())
    }
}

fn compress(path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(COMPRESSED);
    let file =
        OpenOptions::new().create(true).write(true).truncate(true).mode(PRIVATE).open(name)?;
    let mut compressed = GzEncoder::new(file, Compression::default());
    io::copy(&mut File::open(path)?, &mut compressed)?;
    compressed.finish()?.sync_all()?;
    fs::remove_file(path)
}

fn timestamp(time: Timestamp) -> String {
    time.strftime(TIME_FORMAT).to_string()
}

fn is_timestamp(text: &str) -> bool {
    let time = DateTime::strptime(TIME_FORMAT, text);
    time.is_ok_and(|time| time.strftime(TIME_FORMAT).to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes ten 10-byte lines, waiting for the cleanup after each. Returns the rotated files.
    fn rotated(rotation: &LogRotation) -> (tempfile::TempDir, Vec<PathBuf>) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("server.log");
        // An unrelated file with a similar name.
        fs::write(directory.path().join("server-side.log"), "mine").unwrap();
        let mut file = RotatingFile::open(&path, rotation).unwrap();
        for number in 0..10 {
            file.write_all(format!("line {number:04}\n").as_bytes()).unwrap();
            if let Some(cleanup) = file.cleanup.take() {
                cleanup.join().unwrap();
            }
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "line 0008\nline 0009\n");
        assert!(directory.path().join("server-side.log").exists());
        let files = Backups::of(&path).files().unwrap();
        (directory, files.into_iter().map(|(_, path)| path).collect())
    }

    #[test]
    fn full_file_is_rotated() {
        let all = LogRotation { max_bytes: 25, max_age_days: 0, max_backups: 0, compress: false };
        let (_directory, files) = rotated(&all);
        let texts: Vec<_> = files.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
        assert_eq!(texts.len(), 4);
        assert_eq!((&*texts[0], &*texts[3]), ("line 0006\nline 0007\n", "line 0000\nline 0001\n"));

        let few = LogRotation { max_backups: 2, compress: true, ..all };
        let (_directory, files) = rotated(&few);
        assert_eq!(files.len(), 2);
        let mut text = String::new();
        let compressed = File::open(&files[1]).unwrap();
        io::Read::read_to_string(&mut flate2::read::GzDecoder::new(compressed), &mut text).unwrap();
        assert_eq!(text, "line 0004\nline 0005\n");
    }

    #[test]
    fn old_files_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let backups = Backups::of(&directory.path().join("log"));
        let now = Timestamp::now();
        for days in [0, 2, 4] {
            fs::write(backups.path_at(now - SignedDuration::from_hours(24 * days)), "").unwrap();
        }
        let three_days =
            LogRotation { max_bytes: 1, max_age_days: 3, max_backups: 0, compress: false };
        backups.clear(&three_days, now).unwrap();
        assert_eq!(backups.files().unwrap().len(), 2);
    }
}
