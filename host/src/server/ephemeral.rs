//! The temporary data directory of `--ephemeral`.
//!
//! It is deleted when the server stops. A killed server cannot do that, so each start also deletes
//! this user's directories that no server has locked.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use instar_config::{Config, EPHEMERAL_PREFIX};
use instar_storage::DataDir;

use super::error::ServerError;

pub(super) struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    /// `None` unless the server is ephemeral.
    pub(super) fn create(config: &Config) -> Result<Option<Self>, ServerError> {
        let path = &config.data_dir;
        let create = || {
            DirBuilder::new().mode(0o700).create(path)?;
            delete_abandoned(path.parent().unwrap_or(path), path.metadata()?.uid());
            Ok(Self(path.clone()))
        };
        let created = config.is_ephemeral.then(create).transpose();
        created.map_err(|error| ServerError::Temporary(path.clone(), error))
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "cannot delete the data directory");
        }
    }
}

/// Errors are ignored: another server may be deleting the same directory.
fn delete_abandoned(parent: &Path, owner: u32) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let path = entry.path();
        // A server locks its directory before it puts data there.
        if entry.file_name().to_string_lossy().starts_with(EPHEMERAL_PREFIX)
            && entry.metadata().is_ok_and(|it| it.is_dir() && it.uid() == owner)
            && DataDir::exists(&path)
            && File::open(&path).is_ok_and(|directory| directory.try_lock().is_ok())
        {
            drop(fs::remove_dir_all(path));
        }
    }
}

/// Tells the program that started an ephemeral server where to reach it.
pub(super) fn print_url(config: &Config) {
    let Some(url) = config.advertise_client_urls.first().filter(|_| config.is_ephemeral) else {
        return;
    };
    if let Err(error) = writeln!(io::stdout(), "{url}") {
        tracing::warn!(%error, "cannot print the client URL");
    }
}
