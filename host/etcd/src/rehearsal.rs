//! The messages for a dry run of a take-over, between `instarctl rehearse`, which talks to etcd, and
//! `instar --rehearse`, which has the Wasm engine.
//!
//! Each is one line of JSON. A [`Job`] comes first, and then [`Round`]s. Each gets one [`Reply`].

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use instar_config::{Config, ConfigError, OtherSettings};
use prost::Message;
use proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};

/// The symbolic links that a path may pass, as in Linux.
const LINKS_MAX: usize = 40;

/// How etcd was started.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct EtcdFlags {
    pub arguments: Vec<String>,
    pub variables: Vec<(String, String)>,
    pub paths: Paths,
    /// Where the data directory is on this host, if the flags name it otherwise.
    pub data_dir: Option<PathBuf>,
}

/// How the paths in etcd's flags relate to those of this process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum Paths {
    #[default]
    Same,
    /// For each volume of a Pod, its path in the container and its path on the host.
    Volumes(Vec<(PathBuf, PathBuf)>),
    /// The root of a process, and its working directory below that root.
    Process { root: PathBuf, working_directory: PathBuf },
}

impl Paths {
    /// The path under which this process finds a file of etcd's.
    pub fn locate(&self, path: &Path) -> PathBuf {
        match self {
            Self::Same => path.to_owned(),
            Self::Volumes(volumes) => {
                let below = volumes
                    .iter()
                    .filter_map(|(inner, host)| Some((host, path.strip_prefix(inner).ok()?)));
                match below.min_by_key(|(_, rest)| rest.as_os_str().len()) {
                    Some((host, rest)) => host.iter().chain(rest).collect(),
                    None => path.to_owned(),
                }
            }
            Self::Process { root, working_directory } if root == Path::new("/") => {
                working_directory.join(path)
            }
            Self::Process { root, working_directory } => {
                resolve_below(root, &working_directory.join(path))
            }
        }
    }
}

/// Follows links as if `root` were the root directory. The kernel would start an absolute link at this process's root.
fn resolve_below(root: &Path, path: &Path) -> PathBuf {
    let mut resolved = root.to_owned();
    let mut rest = Vec::from_iter(path.iter().rev().map(OsString::from));
    let mut links = 0;
    while let Some(name) = rest.pop() {
        if name == "/" {
            root.clone_into(&mut resolved);
        } else if name == ".." {
            if resolved != root {
                resolved.pop();
            }
        } else if links < LINKS_MAX
            && let Ok(target) = resolved.join(&name).read_link()
        {
            links += 1;
            rest.extend(target.iter().rev().map(OsString::from));
        } else if name != "." {
            resolved.push(name);
        }
    }
    resolved
}

impl EtcdFlags {
    pub fn settings(&self) -> Result<OtherSettings, ConfigError> {
        let arguments = self.arguments.iter().map(OsString::from);
        let variables = self.variables.iter().map(|(name, value)| (name.into(), value.into()));
        OtherSettings::read(arguments, variables, &|path| self.paths.locate(path))
    }

    /// `None` if they start no server.
    pub fn config(&self) -> Result<Option<Config>, ConfigError> {
        let settings = self.settings()?;
        let locate = |path: &Path| self.paths.locate(path);
        let data_dir = self.data_dir.clone().unwrap_or_else(|| locate(&settings.data_dir()));
        settings.config(&locate, &data_dir)
    }
}

#[derive(Deserialize, Serialize)]
pub struct Job {
    pub flags: EtcdFlags,
    /// The directory for all files that the job writes.
    pub scratch: PathBuf,
    pub task: Task,
}

#[derive(Deserialize, Serialize)]
pub enum Task {
    /// Makes those checks of a take-over that need no snapshot.
    Check,
    /// Makes all checks, and converts the snapshot named `db` in the scratch directory.
    Convert {
        /// The member that has sent the snapshot.
        member_id: u64,
        /// A state machine to use in place of the built-in one.
        machine: Option<PathBuf>,
    },
}

/// Asks for a replay up to an entry that etcd has committed.
#[derive(Deserialize, Serialize)]
pub struct Round {
    pub term: u64,
    pub index: u64,
    /// A revision that etcd had reached by that entry.
    pub revision: u64,
    /// etcd's changes since the last round, at least up to the entry at `index`.
    pub changes: Vec<Change>,
    /// A hash of etcd's data that was taken after the last round, and before the entry at `index`.
    pub hash: Option<Hash>,
}

/// What a revision has changed.
#[derive(Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Change {
    pub revision: u64,
    pub first_key: Vec<u8>,
    pub keys: u64,
    checksum: u32,
}

impl Change {
    /// A deleted key has no other field, except that a watcher gets its revision too.
    pub fn of(revision: u64, pairs: impl IntoIterator<Item = KeyValue>) -> Self {
        let mut change = Self { revision, first_key: Vec::new(), keys: 0, checksum: 0 };
        for mut pair in pairs {
            if change.keys == 0 {
                change.first_key = pair.key.to_vec();
            }
            if pair.create_revision == 0 {
                pair.mod_revision = 0;
            }
            change.keys += 1;
            change.checksum = crc32c::crc32c_append(change.checksum, &pair.encode_to_vec());
        }
        change
    }
}

/// A response of HashKV.
#[derive(Clone, Copy, Deserialize, Serialize)]
pub struct Hash {
    pub revision: u64,
    pub compact_revision: i64,
    pub hash: u32,
}

#[derive(Deserialize, Serialize)]
pub enum Reply {
    /// No check of [`Task::Check`] has failed.
    Checked,
    Converted {
        revision: u64,
    },
    /// All writes so far, and the round's hash, agree with etcd's.
    Replayed {
        requests: u64,
    },
    /// Names the first difference.
    Differs(String),
    /// Why a take-over would be refused.
    Refused(String),
    /// Why the rehearsal itself cannot go on.
    Failed(String),
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn paths_of_a_container_stay_below_its_root() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::create_dir_all(root.join("srv/etcd")).unwrap();
        symlink("/srv/etcd", root.join("absolute")).unwrap();
        symlink("../../../srv", root.join("srv/relative")).unwrap();
        symlink("/loop", root.join("loop")).unwrap();
        let paths = Paths::Process { root: root.to_owned(), working_directory: "/srv".into() };
        for path in ["/absolute/db", "etcd/db", "./relative/etcd/db", "/../absolute/../etcd/db"] {
            assert_eq!(paths.locate(path.as_ref()), root.join("srv/etcd/db"), "{path}");
        }
        assert_eq!(paths.locate("/loop".as_ref()), root.join("loop"));
    }
}
