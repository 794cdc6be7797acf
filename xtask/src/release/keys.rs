//! The key of a step's result: its inputs in git, and the files outside git that it makes or tests.
//!
//! Invariant: a result about a file holds only for those bytes. After a step has made a file, its
//! caller takes new `Keys`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::steps::{Step, Subject};
use crate::inputs::Tree;
use crate::setup::{self, at};
use crate::{deny, dist};

pub struct Keys {
    tree: Tree,
    checksums: BTreeMap<PathBuf, String>,
}

impl Keys {
    pub fn new() -> Result<Self, String> {
        Ok(Self { tree: Tree::of_head()?, checksums: BTreeMap::new() })
    }

    pub fn of(&mut self, step: &Step) -> Result<String, String> {
        let mut further = String::new();
        if let Some(name) = step.upload() {
            further += self.checksum(&dist::directory(), &name)?;
        }
        if let Subject::Archive(archive) | Subject::Unpacked(archive) = step.subject {
            for program in dist::PROGRAMS {
                further += self.checksum(&archive.binaries(), program)?;
            }
        }
        if step.subject == Subject::Advisories
            && let Some(database) = deny::database()
        {
            let mut git = Command::new("git");
            git.arg("--git-dir").arg(database.join(".git")).args(["rev-parse", "HEAD"]);
            further += &setup::output(&mut git)
                .map_err(|error| format!("{}: {error}", deny::DATABASE_VARIABLE))?;
        }
        Ok(self.tree.key(step.inputs, &step.unread(), &further))
    }

    fn checksum(&mut self, directory: &Path, name: &str) -> Result<&str, String> {
        let path = directory.join(name);
        if !path.try_exists().map_err(at(&path))? {
            return Ok("missing");
        }
        if !self.checksums.contains_key(&path) {
            self.checksums.insert(path.clone(), dist::checksum(directory, name)?);
        }
        Ok(&self.checksums[&path])
    }
}
