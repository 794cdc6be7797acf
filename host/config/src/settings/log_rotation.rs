//! Parses `--log-rotation-config-json`.

use serde_json::Value as Tree;

const MEBIBYTE: u64 = 1 << 20;
/// etcd's default if `maxsize` is missing or 0.
const DEFAULT_MAX_MEBIBYTES: u64 = 100;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRotation {
    /// The file is rotated before it exceeds this size.
    pub most_bytes: u64,
    /// Older rotated files are removed. 0 means no limit.
    pub most_days: u64,
    /// The number of rotated files to keep. 0 means no limit.
    pub most_files: u64,
    /// Whether rotated files are compressed with gzip.
    pub compresses: bool,
}

impl LogRotation {
    /// Parses etcd's keys. `localtime` is accepted, but file names always use UTC.
    pub(super) fn parse(text: &str) -> Result<LogRotation, String> {
        let tree: Tree = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let Tree::Object(keys) = tree else { return Err("expected an object".to_owned()) };
        let number = |key: &str| match keys.get(key) {
            None | Some(Tree::Null) => Ok(0),
            Some(value) => {
                value.as_u64().ok_or_else(|| format!("{key} must be a non-negative integer"))
            }
        };
        let boolean = |key: &str| match keys.get(key) {
            None | Some(Tree::Null) => Ok(false),
            Some(value) => value.as_bool().ok_or_else(|| format!("{key} must be true or false")),
        };
        boolean("localtime")?;
        let max_mebibytes = match number("maxsize")? {
            0 => DEFAULT_MAX_MEBIBYTES,
            max => max,
        };
        Ok(LogRotation {
            most_bytes: max_mebibytes.saturating_mul(MEBIBYTE),
            most_days: number("maxage")?,
            most_files: number("maxbackups")?,
            compresses: boolean("compress")?,
        })
    }
}
