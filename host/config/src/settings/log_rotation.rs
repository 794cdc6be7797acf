//! `--log-rotation-config-json`: when a log file is put aside, and how many of those are kept.

use serde_json::Value as Tree;

const MEBIBYTE: u64 = 1 << 20;
/// What etcd takes a missing `maxsize`, or 0, for.
const DEFAULT_MOST_MEBIBYTES: u64 = 100;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRotation {
    /// A file is put aside before it gets larger.
    pub most_bytes: u64,
    /// Older files are removed; 0: none.
    pub most_days: u64,
    /// So many are kept; 0: all.
    pub most_files: u64,
    /// Whether the files that are put aside are compressed (gzip).
    pub compresses: bool,
}

impl LogRotation {
    /// Reads etcd's keys. `localtime` is read and has no effect: files are named in UTC.
    pub(super) fn parse(text: &str) -> Result<LogRotation, String> {
        let tree: Tree = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let Tree::Object(keys) = tree else { return Err("it is no object".to_owned()) };
        let number = |key: &str| match keys.get(key) {
            None | Some(Tree::Null) => Ok(0),
            Some(value) => value.as_u64().ok_or_else(|| format!("{key} is no number from 0 on")),
        };
        let boolean = |key: &str| match keys.get(key) {
            None | Some(Tree::Null) => Ok(false),
            Some(value) => {
                value.as_bool().ok_or_else(|| format!("{key} is neither true nor false"))
            }
        };
        boolean("localtime")?;
        let most_mebibytes = match number("maxsize")? {
            0 => DEFAULT_MOST_MEBIBYTES,
            most => most,
        };
        Ok(LogRotation {
            most_bytes: most_mebibytes.saturating_mul(MEBIBYTE),
            most_days: number("maxage")?,
            most_files: number("maxbackups")?,
            compresses: boolean("compress")?,
        })
    }
}
