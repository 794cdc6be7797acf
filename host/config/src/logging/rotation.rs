//! A log file that is put aside when it has grown, as etcd's is: `server.log` becomes
//! `server-2026-01-31T12-00-00.000.log` (in UTC), and a new one begins.
//!
//! No line is lost for it: where a file cannot be put aside, it goes on growing.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use flate2::Compression;
use flate2::write::GzEncoder;
use time::{Duration, OffsetDateTime};

use crate::LogRotation;

/// What stands in a name for the time at which the file was put aside. Times are in order as texts are.
const TIME_SHAPE: &str = "0000-00-00T00-00-00.000";
const COMPRESSED: &str = ".gz";

pub(super) struct RotatingFile {
    path: PathBuf,
    rotation: LogRotation,
    file: File,
    bytes: u64,
    /// Compresses and removes what was put aside before.
    clearing: Option<JoinHandle<()>>,
}

impl RotatingFile {
    pub(super) fn open(path: &Path, rotation: &LogRotation) -> io::Result<RotatingFile> {
        let file = append_to(path)?;
        let bytes = file.metadata()?.len();
        let (path, rotation) = (path.to_owned(), rotation.clone());
        Ok(RotatingFile { path, rotation, file, bytes, clearing: None })
    }

    fn rotate(&mut self) -> io::Result<()> {
        let mut now = OffsetDateTime::now_utc();
        let aside = Aside::of(&self.path);
        let taken = aside.files()?;
        while taken.iter().any(|(time, _)| *time == timestamp(now)) {
            now += Duration::MILLISECOND;
        }
        fs::rename(&self.path, aside.path_at(now))?;
        self.file = append_to(&self.path)?;
        if self.clearing.as_ref().is_none_or(JoinHandle::is_finished) {
            let rotation = self.rotation.clone();
            let clear = move || {
                if let Err(error) = aside.clear(&rotation, now) {
                    tracing::warn!(%error, "old log files cannot be compressed or removed");
                }
            };
            self.clearing =
                Some(std::thread::Builder::new().name("log-files".to_owned()).spawn(clear)?);
        }
        Ok(())
    }
}

impl Write for RotatingFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.bytes > 0 && self.bytes + line.len() as u64 > self.rotation.most_bytes {
            if let Err(error) = self.rotate() {
                tracing::warn!(%error, "the log file cannot be put aside, and goes on growing");
            }
            // After a failure, too: it is tried again when as much has been written once more.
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

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

/// Where the files of one log are put aside: beside it, with names that begin and end as its own.
struct Aside {
    directory: PathBuf,
    begin: String,
    end: String,
}

impl Aside {
    fn of(path: &Path) -> Aside {
        let text = |part: Option<&std::ffi::OsStr>| {
            part.map(|part| part.to_string_lossy().into_owned()).unwrap_or_default()
        };
        let end = text(path.extension());
        Aside {
            directory: path.parent().unwrap_or(Path::new("")).to_owned(),
            begin: text(path.file_stem()) + "-",
            end: if end.is_empty() { end } else { format!(".{end}") },
        }
    }

    fn path_at(&self, time: OffsetDateTime) -> PathBuf {
        self.directory.join(format!("{}{}{}", self.begin, timestamp(time), self.end))
    }

    /// The files that were put aside, the latest first, each with its time.
    fn files(&self) -> io::Result<Vec<(String, PathBuf)>> {
        let directory = match self.directory.as_os_str().is_empty() {
            true => Path::new("."),
            false => &self.directory,
        };
        let mut files = Vec::new();
        for entry in fs::read_dir(directory)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let plain = name.strip_suffix(COMPRESSED).unwrap_or(&name);
            let time = plain.strip_prefix(&self.begin).and_then(|it| it.strip_suffix(&self.end));
            if let Some(time) = time.filter(|time| is_timestamp(time)) {
                files.push((time.to_owned(), self.directory.join(&name)));
            }
        }
        files.sort_unstable();
        files.reverse();
        Ok(files)
    }

    /// Removes the files that are too many or too old, and compresses the others.
    fn clear(&self, rotation: &LogRotation, now: OffsetDateTime) -> io::Result<()> {
        let days = i64::try_from(rotation.most_days).unwrap_or(i64::MAX);
        let oldest = now.checked_sub(Duration::days(days.min(100_000))).map(timestamp);
        for (number, (time, path)) in (1..).zip(self.files()?) {
            let is_old = days > 0 && oldest.as_ref().is_some_and(|oldest| time < *oldest);
            if is_old || (rotation.most_files > 0 && number > rotation.most_files) {
                fs::remove_file(path)?;
            } else if rotation.compresses && !path.to_string_lossy().ends_with(COMPRESSED) {
                compress(&path)?;
            }
        }
        Ok(())
    }
}

fn compress(path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(COMPRESSED);
    let mut compressed = GzEncoder::new(File::create(name)?, Compression::default());
    io::copy(&mut File::open(path)?, &mut compressed)?;
    compressed.finish()?.sync_all()?;
    fs::remove_file(path)
}

fn timestamp(time: OffsetDateTime) -> String {
    format!(
        "{:04}-{:02}-{:02}T{:02}-{:02}-{:02}.{:03}",
        time.year(),
        u8::from(time.month()),
        time.day(),
        time.hour(),
        time.minute(),
        time.second(),
        time.millisecond()
    )
}

fn is_timestamp(text: &str) -> bool {
    let fits = |(shape, byte): (u8, u8)| match shape {
        b'0' => byte.is_ascii_digit(),
        other => byte == other,
    };
    text.len() == TIME_SHAPE.len() && TIME_SHAPE.bytes().zip(text.bytes()).all(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes ten lines of ten bytes to a file of 25 at most, and waits until old files are cleared.
    fn rotated(rotation: &LogRotation) -> (tempfile::TempDir, Vec<PathBuf>) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("server.log");
        // None of ours.
        fs::write(directory.path().join("server-side.log"), "mine").unwrap();
        let mut file = RotatingFile::open(&path, rotation).unwrap();
        for number in 0..10 {
            file.write_all(format!("line {number:04}\n").as_bytes()).unwrap();
            if let Some(clearing) = file.clearing.take() {
                clearing.join().unwrap();
            }
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "line 0008\nline 0009\n");
        assert!(directory.path().join("server-side.log").exists());
        let files = Aside::of(&path).files().unwrap();
        (directory, files.into_iter().map(|(_, path)| path).collect())
    }

    #[test]
    fn a_file_that_has_grown_is_put_aside() {
        let all = LogRotation { most_bytes: 25, most_days: 0, most_files: 0, compresses: false };
        let (_directory, files) = rotated(&all);
        let texts: Vec<_> = files.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
        assert_eq!(texts.len(), 4);
        assert_eq!((&*texts[0], &*texts[3]), ("line 0006\nline 0007\n", "line 0000\nline 0001\n"));

        let few = LogRotation { most_files: 2, compresses: true, ..all };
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
        let aside = Aside::of(&directory.path().join("log"));
        let now = OffsetDateTime::now_utc();
        for days in [0, 2, 4] {
            fs::write(aside.path_at(now - Duration::days(days)), "").unwrap();
        }
        let three_days =
            LogRotation { most_bytes: 1, most_days: 3, most_files: 0, compresses: false };
        aside.clear(&three_days, now).unwrap();
        assert_eq!(aside.files().unwrap().len(), 2);
    }
}
