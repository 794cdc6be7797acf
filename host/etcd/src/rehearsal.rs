//! The messages between `instarctl rehearse`, which talks to etcd, and `instar --rehearse`, which has the engine.
//!
//! Each is one line of JSON. A [`Job`] comes first, and then [`Round`]s. Each gets one [`Reply`].

use std::ffi::OsString;
use std::path::PathBuf;

use instar_config::{Config, ConfigError, Invocation};
use prost::Message;
use proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};

/// How etcd was started.
#[derive(Default, Deserialize, Serialize)]
pub struct EtcdFlags {
    pub arguments: Vec<String>,
    pub variables: Vec<(String, String)>,
    /// Where the data directory is on this host, if the flags name it otherwise.
    pub data_dir: Option<PathBuf>,
}

impl EtcdFlags {
    /// `None` if they start no server.
    pub fn config(&self) -> Result<Option<Config>, ConfigError> {
        let mut arguments = Vec::from_iter(self.arguments.iter().map(OsString::from));
        let mut variables = self.variables.clone();
        // Some flags are checked only for a member without data.
        if let Some(directory) = &self.data_dir {
            arguments.extend(["--data-dir".into(), directory.into()]);
            variables.retain(|(name, _)| name != "ETCD_DATA_DIR");
        }
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        let Invocation::Serve(config) = Config::from_args_and_environment(arguments, variables)?
        else {
            return Ok(None);
        };
        let data_dir = self.data_dir.clone().unwrap_or(config.data_dir.clone());
        Ok(Some(Config { data_dir, ..*config }))
    }
}

#[derive(Deserialize, Serialize)]
pub struct Job {
    pub flags: EtcdFlags,
    /// Holds a snapshot named `db`, and takes all other files.
    pub scratch: PathBuf,
    /// The member that has sent the snapshot.
    pub member_id: u64,
    /// A state machine to use in place of the built-in one.
    pub machine: Option<PathBuf>,
}

/// Asks for a replay up to an entry that etcd has committed.
#[derive(Deserialize, Serialize)]
pub struct Round {
    pub term: u64,
    pub index: u64,
    /// A revision that etcd had reached by that entry.
    pub revision: u64,
    /// Those since the last round, at least up to that entry.
    pub changes: Vec<Change>,
    /// Taken after the last round, and before that entry.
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
