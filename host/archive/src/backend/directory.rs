//! Lists and writes an archive in a local directory.

use std::fs::{self, DirEntry, File};
use std::io::{self, ErrorKind, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use instar_storage::{create_private_directory, tighten_all};

use crate::object::{Object, is_archive_directory};
use crate::store::StoreError;

/// The end of the name of a file that is still being written.
const INCOMPLETE: &str = "#1";

fn failed(path: &Path) -> impl Fn(io::Error) -> StoreError {
    move |error| StoreError::Failed(format!("{}: {error}", path.display()))
}

/// Stores an object durably, in directories and a file that only their owner may read.
pub fn put(root: &Path, object: &Object, mut content: &File) -> Result<(), StoreError> {
    create_private_directory(root).map_err(failed(root))?;
    instar_storage::budget::check_shared(root, content.metadata()?.len())
        .map_err(|error| StoreError::Failed(error.to_string()))?;
    restrict_clusters(root)?;
    let path = root.join(object.to_string());
    let directory = path.parent().unwrap_or(root);
    let mut write = || {
        let is_new = !directory.exists();
        create_private_directory(directory)?;
        let mut part = tempfile::Builder::new().suffix(INCOMPLETE).tempfile_in(directory)?;
        content.rewind()?;
        io::copy(&mut content, part.as_file_mut())?;
        part.as_file().sync_all()?;
        part.persist(&path)?;
        let changed = directory.ancestors().take_while(|it| it.starts_with(root));
        changed
            .take(if is_new { usize::MAX } else { 1 })
            .try_for_each(|it| File::open(it)?.sync_all())
    };
    write().map_err(failed(&path))
}

/// Makes private what any user can read. A directory that is open only to its group is the operator's choice.
fn restrict_clusters(root: &Path) -> Result<(), StoreError> {
    for cluster in directories(root, "")?.into_iter().map(|name| root.join(name)) {
        let metadata = fs::metadata(&cluster).map_err(failed(&cluster))?;
        let is_own = metadata.uid() == rustix::process::geteuid().as_raw();
        if is_own && metadata.mode() & 0o007 != 0 {
            tighten_all(&cluster).map_err(failed(&cluster))?;
        }
    }
    Ok(())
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
