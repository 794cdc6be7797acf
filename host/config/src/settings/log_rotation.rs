//! Parses `--log-rotation-config-json`.

use serde_json::Value as Tree;

const MEBIBYTE: u64 = 1 << 20;
/// etcd's default if `maxsize` is missing or 0.
const DEFAULT_MAX_MEBIBYTES: u64 = 100;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRotation {
    /// The file is rotated before it exceeds this size.
    pub max_bytes: u64,
    /// Older rotated files are removed. 0 means no limit.
    pub max_age_days: u64,
    /// The number of rotated files to keep. 0 means no limit.
    pub max_backups: u64,
    /// Whether rotated files are compressed with gzip.
    pub compress: bool,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RotationError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("expected an object")]
    NotAnObject,
    #[error("{0} must be a non-negative integer")]
    NotANumber(&'static str),
    #[error("{0} must be true or false")]
    NotABoolean(&'static str),
}

impl LogRotation {
    /// Parses etcd's keys. `localtime` is accepted, but file names always use UTC.
    pub(super) fn parse(text: &str) -> Result<LogRotation, RotationError> {
        let tree: Tree = serde_json::from_str(text)?;
        let Tree::Object(keys) = tree else { return Err(RotationError::NotAnObject) };
        let number = |key: &'static str| match keys.get(key) {
            None | Some(Tree::Null) => Ok(0),
            Some(value) => value.as_u64().ok_or(RotationError::NotANumber(key)),
        };
        let boolean = |key: &'static str| match keys.get(key) {
            None | Some(Tree::Null) => Ok(false),
            Some(value) => value.as_bool().ok_or(RotationError::NotABoolean(key)),
        };
        boolean("localtime")?;
        let max_mebibytes = match number("maxsize")? {
            0 => DEFAULT_MAX_MEBIBYTES,
            max => max,
        };
        Ok(LogRotation {
            max_bytes: max_mebibytes.saturating_mul(MEBIBYTE),
            max_age_days: number("maxage")?,
            max_backups: number("maxbackups")?,
            compress: boolean("compress")?,
        })
    }
}
