//! Why a plan was not made, or not applied to its end.

use bytes::Bytes;
use instar_config::logging::printable;

use crate::cluster::CallError;

/// The keys that a message names.
const NAMED_KEYS: usize = 20;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Call(#[from] CallError),
    /// The server refuses the plan from this key on.
    #[error("{:.200}: {error}", printable(key))]
    Refused { key: Bytes, error: CallError },
    #[error("{} changed after the plan was made", named(.0))]
    Changed(Vec<Bytes>),
    /// No key is as the plan found it, and some are as it wants them.
    #[error("the last transaction may have been applied, but {} changed since", named(.0))]
    ChangedAfterwards(Vec<Bytes>),
    #[error(
        "the plan has {keys} keys and {bytes} bytes, but this server applies at most {limit} in one revision"
    )]
    NotAtomic { keys: u64, bytes: u64, limit: String },
    #[error("the plan needs {needed} bytes, but the database's quota has room for {room}")]
    NoRoom { needed: u64, room: u64 },
    #[error("only one of the prefixes {} and {} ends with a slash", printable(.0), printable(.1))]
    Slashes(Bytes, Bytes),
    #[error("{:.200}: it lacks the prefix {}", printable(key), printable(prefix))]
    OutsidePrefix { key: Bytes, prefix: Bytes },
    #[error("{:.200}: without its prefix, the key is empty", printable(.0))]
    EmptyKey(Bytes),
    /// The text begins with the place in the file.
    #[error("{why}")]
    File { why: String, advice: String },
    #[error("the keys and values take more than {0} bytes")]
    TooLargeForMemory(u64),
    #[error("cannot use a temporary file: {0}")]
    Spool(#[from] std::io::Error),
    #[error("the server's response does not match the request")]
    Response,
}

fn named(keys: &[Bytes]) -> String {
    let names =
        Vec::from_iter(keys.iter().take(NAMED_KEYS).map(|key| format!("{:.200}", printable(key))));
    match keys.len() {
        1 => format!("{} has", names[0]),
        count if count <= NAMED_KEYS => format!("{} have", names.join(", ")),
        count => format!("{} and {} more keys have", names.join(", "), count - NAMED_KEYS),
    }
}

impl Error {
    /// The server's error, if it has caused this one.
    pub fn call(&self) -> Option<&CallError> {
        match self {
            Self::Call(error) | Self::Refused { error, .. } => Some(error),
            _ => None,
        }
    }

    /// What the user can do with any tool, or nothing.
    pub fn advice(&self) -> &str {
        match self {
            Self::Call(error) | Self::Refused { error, .. } => &error.advice,
            Self::File { advice, .. } => advice,
            Self::NoRoom { .. } => {
                "compact the history, delete keys, or raise --quota-backend-bytes"
            }
            Self::Slashes(..) => "write both prefixes with a last slash, or both without",
            Self::Spool(_) => "set TMPDIR to a directory with room for the keys and values",
            _ => "",
        }
    }
}
