//! A new folder, which gets its name once it is complete.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::commands::support::work_directory::WorkDirectory;
use crate::failure::Failure;
use crate::go;

pub const AUTHORITIES: &str = "ca";
pub const CLIENTS: &str = "clients";
/// The name of the unfinished folder in its work directory.
const STAGED: &str = "folder";

pub struct NewFolder {
    work: WorkDirectory,
    /// Absolute.
    pub path: PathBuf,
}

impl NewFolder {
    pub fn begin(path: &Path) -> Result<Self, Failure> {
        let path = std::path::absolute(path)?;
        if path.exists() && !fs::read_dir(&path).is_ok_and(|mut entries| entries.next().is_none()) {
            let message = format!("{} exists, so nothing was written", path.display());
            return Err(Failure::error(message).with_hint("move it away, or choose another name"));
        }
        let work = WorkDirectory::create(path.parent().unwrap_or(&path), ".instar-new-")?;
        let staged = work.path().join(STAGED);
        instar_storage::create_private_directory(&staged).map_err(failed("create", &staged))?;
        Ok(Self { work, path })
    }

    /// Where a file is until `finish`.
    pub fn staged(&self, name: impl AsRef<Path>) -> PathBuf {
        self.work.path().join(STAGED).join(name)
    }

    /// Fails if the folder has appeared meanwhile.
    pub fn finish(self) -> Result<(), Failure> {
        fs::rename(self.work.path().join(STAGED), &self.path).map_err(failed("create", &self.path))
    }
}

/// Only the owner can read the file.
pub fn write(path: &Path, text: &str) -> Result<(), Failure> {
    let written =
        path.parent().map_or(Ok(()), instar_storage::create_private_directory).and_then(|()| {
            let mut file = instar_storage::create_private(path)?;
            file.write_all(text.as_bytes()).and_then(|()| file.sync_all())
        });
    written.map_err(failed("write", path))
}

pub fn read(path: &Path) -> Result<String, Failure> {
    fs::read_to_string(path).map_err(failed("open", path))
}

/// The subfolders that have this file, in order.
pub fn folders_with(directory: &Path, file: &str) -> Result<Vec<PathBuf>, Failure> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.map_err(failed("open", directory))?.into_iter();
    let shown = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let mut folders = Vec::from_iter(shown.map(|it| it.path()).filter(|it| it.join(file).exists()));
    folders.sort();
    Ok(folders)
}

pub fn failed(operation: &str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::error(go::path_error(operation, &path.to_string_lossy(), &error))
}

/// A name becomes a folder, and a value in YAML, in a certificate and in `--initial-cluster`.
pub fn check_name(name: &str) -> Result<(), Failure> {
    let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
    if is_plain && name.len() <= 64 && name.starts_with(|it: char| it.is_ascii_alphanumeric()) {
        return Ok(());
    }
    Err(Failure::arguments(format!("{} is not a usable name", go::quote(name.as_bytes())))
        .with_hint("use up to 64 ASCII letters, digits, dashes, underscores and dots, and begin with a letter or digit"))
}
