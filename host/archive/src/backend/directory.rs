//! Lists and prepares an archive in a local directory.

use std::fs::{self, DirEntry};
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::object::{Object, is_archive_directory};
use crate::store::StoreError;

fn failed(path: &Path) -> impl Fn(io::Error) -> StoreError {
    move |error| StoreError::Failed(format!("{}: {error}", path.display()))
}

/// Creates the directory, which only its owner may read, and checks its free space.
pub fn prepare(root: &Path, needed_bytes: u64) -> Result<(), StoreError> {
    instar_storage::create_private_directory(root).map_err(failed(root))?;
    instar_storage::budget::check_shared(root, needed_bytes)
        .map_err(|error| StoreError::Failed(error.to_string()))
}

/// Visits a directory's entries with their names relative to the root. A missing one has none.
fn visit(
    root: &Path,
    directory: &str,
    mut visit: impl FnMut(String, DirEntry) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let path = root.join(directory);
    let entries = match fs::read_dir(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(failed(&path))?,
    };
    let separator = if directory.is_empty() { "" } else { "/" };
    for entry in entries {
        let entry = entry.map_err(failed(&path))?;
        if let Some(name) = entry.file_name().to_str() {
            visit(format!("{directory}{separator}{name}"), entry)?;
        }
    }
    Ok(())
}

pub fn directories(root: &Path, directory: &str) -> Result<Vec<String>, StoreError> {
    let mut names = Vec::new();
    visit(root, directory, |name, entry| {
        if is_archive_directory(&name) && !entry.path().is_file() {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
        Ok(())
    })?;
    Ok(names)
}

pub fn list(
    root: &Path,
    directory: &str,
    after: Option<&Object>,
) -> Result<Vec<Object>, StoreError> {
    let offset = after.map(Object::to_string).unwrap_or_default();
    let mut objects = Vec::new();
    visit(root, directory, |name, entry| {
        if is_archive_directory(&name) && !entry.path().is_file() {
            objects.extend(list(root, &name, after)?);
        } else if name > offset
            && let Some(object) = Object::parse(&name, 0)
        {
            match fs::metadata(entry.path()) {
                // The retention has just deleted it.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                found => {
                    let bytes = found.map_err(failed(&entry.path()))?.len();
                    objects.push(Object { bytes, ..object });
                }
            }
        }
        Ok(())
    })?;
    Ok(objects)
}
