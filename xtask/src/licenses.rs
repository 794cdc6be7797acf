//! Collects the licence texts of the code that the binaries contain.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::dist::{copy, create_dir, write};
use crate::setup::{self, at};

/// Each workspace, and the packages of it that the binaries contain.
pub const BUNDLED: [(&str, &[&str]); 2] = [
    (".", &["--package=host", "--package=ctl", "--package=guest-kv"]),
    ("modules", &["--workspace"]),
];
const FILE_PREFIXES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];
const INTRODUCTION: &str = "\
Instar contains the Rust crates below. Their sources are at https://crates.io.
It also contains protocol definitions of etcd, gRPC and Google APIs (Apache-2.0), and Rust's
standard library (MIT OR Apache-2.0). Static binaries contain musl (MIT). The image also has
BusyBox (GPL-2.0-only; sources at https://busybox.net) and Mozilla's CA certificates (MPL-2.0).
";
/// The texts for those, where Debian has them.
const SYSTEM_TEXTS: [(&str, &str); 3] = [
    ("musl", "/usr/share/doc/musl/copyright"),
    ("BusyBox", "/usr/share/common-licenses/GPL-2"),
    ("Mozilla's CA certificates", "/usr/share/common-licenses/MPL-2.0"),
];

/// `DIRECTORY`.
pub fn run(options: &[String]) -> Result<(), String> {
    match options {
        [directory] => collect(Path::new(directory)),
        _ => Err("usage: cargo xtask licenses DIRECTORY".to_owned()),
    }
}

/// Writes Instar's licence, and those of the bundled code, to a directory.
pub fn collect(directory: &Path) -> Result<(), String> {
    let mut list = INTRODUCTION.to_owned() + "\n";
    // Most crates have one of a few texts.
    let mut users: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, (license, sources)) in crates()? {
        list += &format!("{name}: {license}\n");
        for text in texts_in(&sources)? {
            users.entry(text).or_default().insert(name.clone());
        }
    }
    for (name, path) in SYSTEM_TEXTS {
        match fs::read_to_string(path) {
            Ok(text) => _ = users.entry(text).or_default().insert(name.to_owned()),
            Err(error) => eprintln!("the licence of {name} is only named: {path}: {error}"),
        }
    }
    for (text, names) in users {
        let names = Vec::from_iter(names).join(", ");
        list += &format!("\n{}\nFor {names}:\n\n{}\n", "=".repeat(80), text.trim());
    }
    create_dir(directory)?;
    copy(&setup::workspace().join("LICENSE"), &directory.join("LICENSE"))?;
    write(&directory.join("THIRD-PARTY.txt"), &list)
}

/// The licence expression and the source directory of each bundled crate, by `NAME-VERSION`.
fn crates() -> Result<BTreeMap<String, (String, PathBuf)>, String> {
    let mut found = BTreeMap::new();
    for (workspace, packages) in BUNDLED {
        let cargo = |arguments: &[&str]| {
            let mut cargo = setup::cargo();
            cargo.current_dir(setup::workspace().join(workspace)).args(arguments).arg("--locked");
            cargo
        };
        let metadata = setup::output(&mut cargo(&["metadata", "--format-version=1"]))?;
        let manifests = metadata.split("\"manifest_path\":\"").skip(1);
        let directories: Vec<&Path> =
            manifests.filter_map(|rest| Path::new(rest.split_once('"')?.0).parent()).collect();
        let tree = ["tree", "--edges=normal,no-proc-macro", "--prefix=none", "--format={p};{l};"];
        for line in setup::output(cargo(&tree).args(packages))?.lines() {
            let Some((name, license)) = registry_crate(line) else { continue };
            let sources = directories.iter().find(|directory| directory.ends_with(&name));
            let sources = sources.ok_or_else(|| format!("cargo has no sources of {name}"))?;
            found.insert(name, (license.to_owned(), sources.to_path_buf()));
        }
    }
    Ok(found)
}

/// Parses a line of the tree. The project's own crates have a path after their version.
fn registry_crate(line: &str) -> Option<(String, &str)> {
    let mut fields = line.split(';');
    let (name, version) = fields.next()?.split_once(" v")?;
    if version.contains(' ') { None } else { Some((format!("{name}-{version}"), fields.next()?)) }
}

/// Also searches subdirectories, where crates keep the C libraries that they build.
fn texts_in(directory: &Path) -> Result<Vec<String>, String> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(directory).map_err(at(directory))? {
        let path = entry.map_err(at(directory))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
        let is_license = FILE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if path.is_dir() {
            texts.extend(texts_in(&path)?);
        } else if is_license && !name.ends_with(".RS") {
            texts.push(String::from_utf8_lossy(&fs::read(&path).map_err(at(&path))?).into_owned());
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::registry_crate;

    #[test]
    fn only_crates_from_the_registry_are_listed() {
        let repeated = registry_crate("redb v3.1.0+x;MIT OR Apache-2.0; (*)");
        assert_eq!(repeated, Some(("redb-3.1.0+x".to_owned(), "MIT OR Apache-2.0")));
        assert_eq!(registry_crate("host v0.4.0 (/source/host);Apache-2.0;"), None);
        assert_eq!(registry_crate(""), None);
    }
}
