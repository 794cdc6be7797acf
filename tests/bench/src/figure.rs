//! The names, with units, of the figures that have a target or that several workloads report.

pub const RATE: &str = "req/s";
pub const MEAN: &str = "mean ms";
pub const P50: &str = "p50 ms";
pub const P99: &str = "p99 ms";
pub const CPU: &str = "CPU µs/req";
pub const PEAK: &str = "peak MiB";
pub const RSS: &str = "RSS MiB";
pub const ANON: &str = "anon MiB";
pub const GENERATOR: &str = "gen µs/req";
/// The figures of every measured load. The tables of a scenario show its own figures instead.
pub const STANDARD: [&str; 9] = [RATE, MEAN, P50, P99, CPU, PEAK, RSS, ANON, GENERATOR];

pub const PUTS_KEPT: &str = "puts kept";
pub const QUIET_PAUSE: &str = "p99 ms without a switch";
pub const FILTER: &str = "ms per filter";
pub const EVALUATIONS: &str = "evaluations per change";

pub const RESTORE: &str = "snapshot restore, ms";
pub const SAVE: &str = "snapshot save, ms";
pub const GET: &str = "get, ms";
pub const TOOL_MEMORY: &str = "peak of restore and save / (64 MiB + a fifth of the backup)";

pub const STEADY_CPU: &str = "CPU, ms per s";
pub const WRITE_P50: &str = "write p50, ms";
pub const EVENT_P50: &str = "put to event p50, ms";
pub const STREAMED_LIST: &str = "list by RangeStream, ms";
pub const BACKUP_P99: &str = "backup: write p99, ms";
pub const NEW_MEMBER: &str = "new member, s";
pub const CREATE_CPU: &str = "CPU per create, µs";
pub const UPDATE_CPU: &str = "CPU per update, µs";
pub const RENEWAL_CPU: &str = "CPU per renewal, µs";
pub const BUSIEST_THREAD: &str = "its busiest thread, µs per write";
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

pub const WATCHERS_COST: &str = "voters' CPU with watchers / without";

pub const TENANT_COST: &str = "CPU per update, a tenant's / another user's";
pub const LOST_LEASES: &str = "victim's lost leases";
pub const VICTIM_FAILURES: &str = "victim's failed requests";
pub const ELECTIONS: &str = "elections";
pub const VICTIM_P99: &str = "victim's p99, ms";
