//! Collects the tails of member logs for a failure report.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

/// How many lines of each log a failure shows.
const LINES_SHOWN: usize = 12;
const LINE_CHARACTERS_SHOWN: usize = 300;
const DEPTH: usize = 5;

/// The last lines of every `*.log` file under `directory`.
pub fn tails(directory: &Path) -> String {
    let mut shown = String::new();
    for path in logs(directory) {
        let text = fs::read(&path).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        writeln!(shown, "    -- tail of {}", path.display()).expect("write to a String");
        for line in &lines[lines.len().saturating_sub(LINES_SHOWN)..] {
            let line: String = line.chars().take(LINE_CHARACTERS_SHOWN).collect();
            writeln!(shown, "    {line}").expect("write to a String");
        }
    }
    shown
}

/// The `*.log` files at most `DEPTH` levels below a directory.
fn logs(directory: &Path) -> Vec<PathBuf> {
    let mut paths = vec![directory.to_owned()];
    for _ in 0..DEPTH {
        let below = |path: &PathBuf| -> Vec<PathBuf> {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.map(|entry| entry.path()).collect()
        };
        let (directories, mut files): (Vec<_>, Vec<_>) =
            paths.into_iter().partition(|p| p.is_dir());
        files.extend(directories.iter().flat_map(below));
        paths = files;
    }
    paths.retain(|path| path.is_file() && path.extension().is_some_and(|ending| ending == "log"));
    paths.sort();
    paths
}
