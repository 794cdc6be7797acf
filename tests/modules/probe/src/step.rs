//! The steps of a script. The crate's header describes them.

use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
pub enum Step {
    Get { key: String },
    Range(Range),
    Put { key: String, value: Option<String>, lease: Option<Lease> },
    Delete { key: String },
    DeleteRange(Range),
    Add { key: String },
    RowGet { key: String },
    RowScan(Range),
    RowPut { key: String, value: Option<String> },
    RowDelete { key: String },
    RowDeleteRange(Range),
    Grant { ttl: u32 },
    Revoke { lease: Lease },
    TimerSet { name: String, after_ms: Option<u64>, every_ms: Option<u64>, payload: Option<Value> },
    TimerCancel { name: String },
    Caller,
    WallTime,
    FuelLeft,
    Random { length: usize },
    Log { message: Option<String>, level: Option<Level> },
    Warn { message: Option<String> },
    Moment,
    Config,
    InitResults,
    Input,
    Count,
    Grow { mib: usize },
    Page { of: u64 },
    Repeat { times: u64, steps: Vec<Step> },
    Await { key: String, timeout_ms: Option<u64> },
    Spin,
    Trap,
    Reject { message: Option<String> },
}

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Range {
    pub start: String,
    pub end: String,
    pub limit: u32,
    pub keys_only: bool,
}

impl Default for Range {
    fn default() -> Self {
        Range { start: String::new(), end: String::new(), limit: u32::MAX, keys_only: false }
    }
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lease {
    /// The last that the script granted.
    Granted,
    #[serde(untagged)]
    Id(i64),
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    Debug,
    Info,
    Warn,
    Error,
}
