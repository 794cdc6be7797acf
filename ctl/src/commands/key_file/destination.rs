//! The output of an export. A regular file is replaced only after the export is complete and synced to disk.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use instar_archive::envelope::has_private_key;
use tempfile::NamedTempFile;

use crate::failure::Failure;
use crate::go;
use crate::output::write_out;

pub enum Destination {
    Stdout,
    /// A pipe or a device, which a rename would destroy.
    Special {
        file: File,
        path: PathBuf,
    },
    /// Dropping `part` removes it.
    Regular {
        part: NamedTempFile,
        path: PathBuf,
    },
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("cannot write {}: {}", path.display(), go::io_error(error)))
}

impl Destination {
    pub fn open(name: &str) -> Result<Self, Failure> {
        if name == "-" {
            return Ok(Self::Stdout);
        }
        if has_private_key(name.as_ref()) {
            let message = format!(
                "{name} has a private key, so it is not replaced; choose another file name"
            );
            return Err(Failure::arguments(message));
        }
        Self::open_path(name.as_ref()).map_err(|error| failed(name.as_ref(), &error))
    }

    fn open_path(path: &Path) -> io::Result<Self> {
        let exists = match fs::metadata(path) {
            Ok(metadata) if metadata.is_file() => true,
            Ok(_) => {
                let file = File::options().write(true).open(path)?;
                return Ok(Self::Special { file, path: path.to_owned() });
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(error),
        };
        // A symbolic link stays, and its target is replaced.
        let path = if exists { fs::canonicalize(path)? } else { path.to_owned() };
        let directory = path.parent().ok_or(io::ErrorKind::NotFound)?;
        // `tempfile` would report a missing directory with the name of the part.
        fs::metadata(Path::new(".").join(directory))?;
        // Only its owner can read it.
        let part =
            tempfile::Builder::new().prefix("export-").suffix(".part").tempfile_in(directory)?;
        Ok(Self::Regular { part, path })
    }

    pub fn replaces_file(&self) -> bool {
        matches!(self, Self::Regular { path, .. } if path.metadata().is_ok_and(|it| it.len() > 0))
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let (file, path) = match self {
            Self::Stdout => return write_out(bytes),
            Self::Special { file, path } => (file, path),
            Self::Regular { part, path } => (part.as_file_mut(), path),
        };
        file.write_all(bytes).map_err(|error| failed(path, &error))
    }

    pub fn finish(self) -> Result<(), Failure> {
        let Self::Regular { part, path } = self else { return Ok(()) };
        part.as_file().sync_all().map_err(|error| failed(&path, &error))?;
        part.persist(&path).map(drop).map_err(|error| failed(&path, &error.error))
    }
}
