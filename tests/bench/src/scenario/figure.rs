//! The names, with units, of the figures that have a target or that several scenarios report.

pub const CREATE_CPU: &str = "CPU per create, µs";
pub const UPDATE_CPU: &str = "CPU per update, µs";
pub const LIST_CPU: &str = "CPU per listed key, µs";
pub const LIST_CPU_WITH_WRITES: &str = "CPU per listed key during writes, µs";
pub const LIST_GROWTH: &str = "CPU per listed key, all pods / a quarter";
pub const ANONYMOUS: &str = "anonymous memory, MiB";
pub const CREATE_DISK: &str = "disk bytes per byte created";
pub const UPDATE_DISK: &str = "disk bytes per byte updated";
pub const SIZE: &str = "database / payload";
pub const RESTART: &str = "restart after SIGTERM, ms";
pub const CRASH_RESTART: &str = "restart after SIGKILL, ms";
pub const FIRST_START: &str = "first start, ms";
pub const DELAYED: &str = "events delayed over 150 ms";
pub const PUT_GROWTH: &str = "CPU per put, full size / baseline";
pub const GET_GROWTH: &str = "CPU per cached get, full size / baseline";
pub const PAGE_GROWTH: &str = "CPU per cached page, full size / baseline";
pub const INDEX_BYTES: &str = "memory per key beyond the key, bytes";
pub const SLOWEST_LEVEL: &str = "slowest level, ms";
pub const FIRST_MATCH: &str = "first search result, ms";
