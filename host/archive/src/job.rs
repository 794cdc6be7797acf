//! The messages between `instarctl archive` and `instar --replay-archive`. The server binary does the replay,
//! because `instarctl` has no Wasm engine. Each message is one line of JSON.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::archived_log::Summary;
use crate::object::Point;
use crate::target::Target;

/// The keys of a revision that are listed.
pub const SAMPLE_KEYS: usize = 3;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Job {
    pub url: String,
    pub instance_credentials: bool,
    /// Selects histories, as in `Catalog::new`. Empty for all.
    pub cluster: String,
    /// The chain of the running cluster, if only its history and those before it may be meant.
    pub live_chain: Option<String>,
    pub identities: Vec<PathBuf>,
    /// An empty directory for the state and downloads. The caller removes it.
    pub work_directory: PathBuf,
    pub task: Task,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Task {
    /// Writes a backup of a point to a file.
    Export(Target, PathBuf),
    Verify {
        from: Option<Target>,
        to: Target,
    },
    ListRevisions(RevisionFilter),
    /// Compares the state machine in a file with the active one, on the entries since a time.
    Compare {
        component: PathBuf,
        since_ms: u64,
    },
}

/// The revisions that `history` lists.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RevisionFilter {
    pub prefix: Vec<u8>,
    /// The latest point to list.
    pub last: Target,
    pub min_deletes: u64,
    pub limit: usize,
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
    Listed(Listed),
    Compared(Compared),
    Failed(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Exported {
    pub cluster: String,
    /// The last entry in the backup, and when it was proposed.
    pub point: Point,
    /// Whether its history has later entries.
    pub has_later: bool,
    /// Names the histories that were not chosen.
    pub others: Vec<String>,
    /// The highest index, revision and time in the whole archive.
    pub highest: Point,
    /// Whether the next write was made under a wrong clock, and so may be before the target.
    pub is_time_doubtful: bool,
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

#[derive(Debug, Serialize, Deserialize)]
pub struct Listed {
    /// Newest first.
    pub revisions: Vec<Revision>,
    /// The revision of the earliest base that was read.
    pub searched_after: u64,
    /// The first and the last revision of each later part that the archive cannot replay.
    pub gaps: Vec<(u64, u64)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Compared {
    /// An encoded `instar.v1.ShadowReport`.
    pub report: Vec<u8>,
    /// The time from which the archive has all entries, if that is after the one that was asked for.
    pub late_start_ms: Option<u64>,
    /// What has run during and after the state machine's migration, or why that failed.
    pub migration: Option<Result<String, String>>,
}

/// What one revision did to the keys under a prefix.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Revision {
    pub number: i64,
    pub time_ms: Option<u64>,
    pub puts: u64,
    pub deletes: u64,
    /// The first `SAMPLE_KEYS`.
    pub keys: Vec<Vec<u8>>,
}

impl Revision {
    pub fn add(&mut self, key: &[u8], is_delete: bool) {
        *(if is_delete { &mut self.deletes } else { &mut self.puts }) += 1;
        if self.keys.len() < SAMPLE_KEYS {
            self.keys.push(key.to_vec());
        }
    }
}
