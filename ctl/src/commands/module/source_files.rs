//! Detects changes to a project's files by polling, which works on every file system.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The directories that builds write.
const OUTPUT_DIRECTORIES: [&str; 2] = ["target", "node_modules"];

/// The size and the modification time of each file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SourceFiles(BTreeMap<PathBuf, (u64, i64, i64)>);

impl SourceFiles {
    /// Lists the given files, and those under the given directories.
    pub(super) fn scan(roots: &[PathBuf]) -> Self {
        let mut files = BTreeMap::new();
        let mut open = roots.to_vec();
        // An editor may delete a file at any time, and the build reports one that is unreadable.
        while let Some(path) = open.pop() {
            let Ok(file) = fs::metadata(&path) else { continue };
            if !file.is_dir() {
                files.insert(path, (file.len(), file.mtime(), file.mtime_nsec()));
            } else if roots.contains(&path) || !path.is_symlink() {
                let entries = fs::read_dir(&path).into_iter().flatten().flatten();
                open.extend(entries.map(|entry| entry.path()).filter(|path| is_source(path)));
            }
        }
        Self(files)
    }

    /// Waits until the files differ from these and have stopped changing, so that a build does not
    /// start halfway through a save.
    pub(super) async fn changed(&self, roots: &[PathBuf]) -> Self {
        let mut previous = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let current = Self::scan(roots);
            if current != *self && previous.as_ref() == Some(&current) {
                return current;
            }
            previous = Some(current);
        }
    }
}

/// Excludes hidden files, editors' backups, logs and build output.
fn is_source(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_written = ["~", ".wasm", ".log", ".out"].iter().any(|suffix| name.ends_with(suffix));
    !(name.starts_with(['.', '#']) || is_written || OUTPUT_DIRECTORIES.contains(&&*name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sources_count_as_changes() {
        let directory = tempfile::tempdir().unwrap();
        let (root, roots) = (directory.path(), [directory.path().to_owned()]);
        for name in ["src", "target", ".git"] {
            fs::create_dir(root.join(name)).unwrap();
        }
        fs::write(root.join("src/lib.rs"), "a").unwrap();
        let before = SourceFiles::scan(&roots);
        for name in ["target/a.rs", ".git/index", "a.wasm", "src/.lib.rs.swp", "src/lib.rs~"] {
            fs::write(root.join(name), "b").unwrap();
        }
        std::os::unix::fs::symlink(root, root.join("src/cycle")).unwrap();
        assert_eq!(SourceFiles::scan(&roots), before);
        fs::write(root.join("src/lib.rs"), "ab").unwrap();
        assert_ne!(SourceFiles::scan(&roots), before);
    }
}
