//! Reads `--config` and the files of `--include` into the bytes that a module's `init` receives.
//!
//! Each included file follows the configuration unchanged, after a line that names it. The result
//! is itself a valid `--config`, so it can be printed, edited and passed again.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use instar_config::limits::MODULE_CONFIG_BYTES;

use crate::command_line::Invocation;
use crate::failure::Failure;

/// Precedes the name of an included file. `modules/common` splits a configuration there.
const INCLUDE: &str = "\n--- # instar include: ";
/// The files that a directory contributes.
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];
const STDIN: &str = "-";

pub(super) struct ConfigFiles {
    config: PathBuf,
    included: Vec<PathBuf>,
}

impl ConfigFiles {
    /// `None` without `--config`.
    pub fn of(invocation: &Invocation) -> Result<Option<Self>, Failure> {
        let included: Vec<PathBuf> =
            invocation.list("include").into_iter().map(Into::into).collect();
        match invocation.text("config") {
            path if !path.is_empty() => Ok(Some(Self { config: path.into(), included })),
            _ if invocation.is_given("config") => {
                let hint = "name a file, or use --config /dev/null to remove the configuration";
                Err(Failure::arguments("--config is empty").with_hint(hint))
            }
            _ if included.is_empty() => Ok(None),
            _ => Err(Failure::arguments("--include needs --config").with_hint(
                "the configuration and its included files are stored together, so pass both flags \
                 even if only one file has changed",
            )),
        }
    }

    pub fn can_be_read_again(&self) -> bool {
        self.config != Path::new(STDIN)
    }

    pub fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.included.iter().chain([&self.config]).cloned()
    }

    pub fn read(&self) -> Result<Bytes, Failure> {
        let mut all = Vec::new();
        if self.can_be_read_again() {
            append(&mut all, &self.config, File::open(&self.config))?
        } else {
            append(&mut all, &self.config, Ok(io::stdin()))?
        }
        let mut files = Vec::new();
        for path in &self.included {
            let before = files.len();
            find_files(path, &mut files).map_err(|error| unreadable(path, &error))?;
            if files.len() == before {
                let path = path.display();
                return Err(Failure::error(format!("{path} has no .json, .yaml or .yml file")));
            }
        }
        let absolute = |path: &Path| std::path::absolute(path).map_err(|it| unreadable(path, &it));
        let config = absolute(&self.config)?;
        for path in files {
            let file = absolute(&path)?;
            if file != config {
                all.extend_from_slice(format!("{INCLUDE}{}\n", name_of(&file, &config)).as_bytes());
                append(&mut all, &path, File::open(&path))?;
            }
        }
        Ok(all.into())
    }
}

/// The path of a file as the configuration refers to it: relative to that file's directory.
fn name_of(file: &Path, config: &Path) -> String {
    let directory = config.parent().unwrap_or(config);
    let shared = file.components().zip(directory.components()).take_while(|(a, b)| a == b).count();
    let rest: PathBuf = file.components().skip(shared).collect();
    format!("{}{}", "../".repeat(directory.components().count() - shared), rest.display())
}

/// Adds a file, or the files under a directory in the order of their names. Links to directories
/// inside it are not followed, because they can form a cycle.
fn find_files(path: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    if !fs::metadata(path)?.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    let mut entries = fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries.iter().filter(|it| !it.file_name().as_encoded_bytes().starts_with(b".")) {
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            find_files(&path, files)?;
        } else if path.extension().is_some_and(|it| EXTENSIONS.iter().any(|known| it == *known)) {
            files.push(path);
        }
    }
    Ok(())
}

fn append(all: &mut Vec<u8>, path: &Path, source: io::Result<impl Read>) -> Result<(), Failure> {
    let limit = MODULE_CONFIG_BYTES;
    let read = source.and_then(|source| source.take(limit as u64 + 1).read_to_end(all));
    read.map_err(|error| unreadable(path, &error))?;
    if all.len() <= limit {
        Ok(())
    } else {
        Err(Failure::error(format!("the configuration exceeds the limit of {} KiB", limit >> 10)))
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("cannot read {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_relative_to_the_configuration() {
        for (file, name) in [
            ("/a/b/c.json", "c.json"),
            ("/a/b/c/d.json", "c/d.json"),
            ("/a/c/d.json", "../c/d.json"),
        ] {
            assert_eq!(name_of(Path::new(file), Path::new("/a/b/rules.yaml")), name);
        }
    }
}
