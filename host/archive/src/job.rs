//! The messages between `instarctl archive` and `instar --replay-archive`, which has the engine.
//! Each is one line of JSON.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::catalog::{Summary, Target};
use crate::object::Point;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Job {
    pub url: String,
    pub instance_credentials: bool,
    /// The start of a cluster's directory name. Empty for any.
    pub cluster: String,
    pub identities: Vec<PathBuf>,
    /// An empty directory for the state and downloads. The caller removes it.
    pub work_directory: PathBuf,
    /// Writes a backup of this point to this file. `None` verifies the archive.
    pub export: Option<(Target, PathBuf)>,
}

/// Every message but `Progress` is the last.
#[derive(Debug, Serialize, Deserialize)]
pub enum Message {
    /// In bytes of objects.
    Progress {
        done: u64,
        total: u64,
    },
    Exported(Exported),
    Verified(Verified),
    Failed(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Exported {
    pub cluster: String,
    /// The last entry in the backup, and when it was proposed.
    pub point: Point,
    /// How many entries or revisions the archive has after that, whichever is more.
    pub later: u64,
    /// Describes each damaged object that others could replace.
    pub damaged: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Verified {
    /// The ranges that were replayed with matching digests.
    pub ranges: Vec<Summary>,
    /// Describes each damaged object.
    pub damaged: Vec<String>,
}
