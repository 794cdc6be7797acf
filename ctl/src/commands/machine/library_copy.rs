//! A project's copy of the built-in state machine's library: finds its version, and updates it.
//!
//! Invariant: a file is overwritten or deleted only if it still has the content that a release
//! wrote, so a user's edits are never lost.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use aws_lc_rs::digest::{Context, SHA256};
use instar_config::machine_library::{self, NEWEST};

use super::library_files;
use crate::commands::support::project::{cannot_write, write_all};
use crate::failure::Failure;

/// The name of the crate, and of its directory in a project.
pub const LIBRARY: &str = "guest-kv";
const MANIFEST: &str = "Cargo.toml";
/// Has the `checksums` of the copy as it was written.
const RECORD: &str = "checksums.txt";
/// Those of the releases that wrote no record.
const UNRECORDED: [[&str; 2]; 4] = [
    ["8a8b9846ca7e4be2", "40397e137c7cf005"], // 0.2.0
    ["57374f88e0c38362", "40397e137c7cf005"], // 0.3.0
    ["ef218429a226f6de", "40397e137c7cf005"], // 0.4.0
    ["0065ff8b14f4063f", "40397e137c7cf005"], // 0.5.0
];

/// The text at each path in a copy.
type Files = BTreeMap<String, String>;

/// This release's copy.
pub fn files() -> Files {
    let mut files = Files::from_iter(library_files::files());
    files.insert(RECORD.to_owned(), checksums(&files).join("\n") + "\n");
    files
}

/// Says what the copy in a directory lacks, if there is one and it is old.
pub fn outdated(directory: &Path) -> Result<Option<String>, Failure> {
    Ok(version(&read(directory)?).and_then(machine_library::outdated))
}

/// Replaces the copy in a directory, which may be missing. Returns whether anything has changed.
pub fn update(directory: &Path) -> Result<bool, Failure> {
    let (old, new) = (read(directory)?, files());
    if old == new {
        return Ok(false);
    }
    if let Some(newer) = version(&old).filter(|it| machine_library::is_older(NEWEST, it)) {
        let message = format!(
            "this project has the library {newer}, but this instarctl has the older {NEWEST}"
        );
        return Err(Failure::error(message).with_hint("use the instarctl of a newer release"));
    }
    let recorded =
        [&old, &new].into_iter().filter_map(|it| it.get(RECORD)).flat_map(|it| it.lines());
    let known = Vec::from_iter(recorded.chain(UNRECORDED.into_iter().flatten()));
    if !old.is_empty() && !checksums(&old).iter().all(|it| known.contains(&it.as_str())) {
        let message = format!(
            "{LIBRARY}/ has been edited, or does not match any release, so it was not replaced"
        );
        return Err(Failure::error(message).with_hint(format!(
            "run `mv {LIBRARY} {LIBRARY}.edited` and this command again; then repeat your edits in the new \
             copy, or better in `impl Rules`"
        )));
    }
    // A full disk then fails before anything is replaced.
    fs::create_dir_all(directory).map_err(cannot_write(directory))?;
    let staged = tempfile::tempdir_in(directory).map_err(cannot_write(directory))?;
    write_all(staged.path(), new.clone())?;
    for name in new.keys() {
        let path = directory.join(name);
        fs::create_dir_all(path.parent().unwrap_or(directory)).map_err(cannot_write(&path))?;
        fs::rename(staged.path().join(name), &path).map_err(cannot_write(&path))?;
    }
    for path in old.keys().filter(|name| !new.contains_key(*name)).map(|name| directory.join(name))
    {
        fs::remove_file(&path).map_err(cannot_write(&path))?;
    }
    Ok(true)
}

/// Every release has its version as the last string in the first line that defines one.
fn version(files: &Files) -> Option<&str> {
    files
        .get("src/lib.rs")?
        .lines()
        .find(|line| line.contains("VERSION: &str ="))?
        .rsplit('"')
        .nth(1)
}

/// Those of the sources and of the manifest.
fn checksums(files: &Files) -> [String; 2] {
    ["src/", MANIFEST].map(|prefix| {
        let mut hash = Context::new(&SHA256);
        for (path, text) in files.iter().filter(|(path, _)| path.starts_with(prefix)) {
            hash.update(format!("{path}\0{text}\0").as_bytes());
        }
        hex::encode(&hash.finish().as_ref()[..8])
    })
}

/// Leaves out what no release has put in a copy, such as tests and an editor's backups.
fn read(directory: &Path) -> Result<Files, Failure> {
    let mut files = Files::new();
    let mut left = ["src", MANIFEST, RECORD].map(str::to_owned).to_vec();
    while let Some(name) = left.pop() {
        let path = directory.join(&name);
        let unreadable = |error| Failure::error(format!("cannot read {}: {error}", path.display()));
        if path.is_dir() {
            for entry in fs::read_dir(&path).map_err(unreadable)? {
                left.push(format!("{name}/{}", entry.map_err(unreadable)?.file_name().display()));
            }
        } else if name.strip_prefix("src/").is_none_or(library_files::is_source) {
            match fs::read_to_string(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // Git may have converted the line ends.
                text => drop(files.insert(name, text.map_err(unreadable)?.replace("\r\n", "\n"))),
            }
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The copy of another release, which has a file that this one lacks.
    fn copy_of(version: &str) -> tempfile::TempDir {
        let (directory, mut files) = (tempfile::tempdir().unwrap(), files());
        files.insert("src/lib.rs".to_owned(), files["src/lib.rs"].replace(NEWEST, version));
        files.insert("src/former.rs".to_owned(), String::new());
        files.insert(RECORD.to_owned(), checksums(&files).join("\r\n"));
        files.insert("src/notes.txt".to_owned(), String::new());
        assert!(write_all(directory.path(), files).is_ok());
        directory
    }

    #[test]
    fn old_or_missing_copy_is_replaced_once() {
        assert_eq!([version(&files()), Some(guest_kv::LIBRARY_VERSION)], [Some(NEWEST); 2]);
        let copy = copy_of("1.0.4");
        assert!(outdated(copy.path()).is_ok_and(|it| it.unwrap().contains("tenants")));
        for directory in [copy.path(), &copy.path().join("missing")] {
            assert_eq!([update(directory).ok(), update(directory).ok()], [Some(true), Some(false)]);
            assert_eq!(outdated(directory).ok(), Some(None));
        }
        assert!(copy.path().join("src/notes.txt").exists());
    }

    #[test]
    fn edited_or_newer_copy_is_kept() {
        for (version, written) in [
            ("1.0.4", "src/lease.rs"),
            ("1.0.4", "src/added.rs"),
            ("1.0.4", MANIFEST),
            ("9.0.0", "notes"),
        ] {
            let copy = copy_of(version);
            fs::write(copy.path().join(written), "mine").unwrap();
            let before = read(copy.path()).ok();
            assert!(update(copy.path()).is_err() && read(copy.path()).ok() == before, "{written}");
        }
    }
}
