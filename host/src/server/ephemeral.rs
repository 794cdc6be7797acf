//! The temporary data directory of `--ephemeral`.
//!
//! It is deleted when the server stops. A killed server cannot do that, so each start also deletes
//! this user's directories that no server has locked.

use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use instar_config::{Config, is_ephemeral_name};
use instar_storage::DataDir;

use super::error::ServerError;

/// How long a starting server may take to lock its new directory.
const TIME_TO_LOCK: Duration = Duration::from_secs(60);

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
        let is_old = |it: Metadata| {
            it.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age > TIME_TO_LOCK))
        };
        if entry.file_name().to_str().is_some_and(is_ephemeral_name)
            && entry.metadata().is_ok_and(|it| it.is_dir() && it.uid() == owner)
            // A server locks its directory before it puts data there.
            && (DataDir::exists(&path) || entry.metadata().is_ok_and(is_old))
            && File::open(&path).is_ok_and(|directory| directory.try_lock().is_ok())
        {
            drop(fs::remove_dir_all(path));
        }
    }
}

/// Tells the program that started an ephemeral server where to reach it.
pub(super) fn print_url(config: &Config) {
    if !config.is_ephemeral {
        return;
    }
    let Some(url) = config.advertise_client_urls.first() else { return };
    if let Err(error) = writeln!(io::stdout(), "{url}") {
        tracing::warn!(%error, "cannot print the client URL");
    }
}
