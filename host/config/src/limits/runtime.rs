//! Limits of state machines and modules.

// Limits of a state machine. They determine the results of entries, so a change needs a new
// `Environment`. A test in the server's `runtime/engine` pins each.

/// The linear memory of one state machine instance.
pub const MACHINE_MEMORY_BYTES: usize = 512 << 20;
/// The size of a component.
pub const COMPONENT_BYTES: usize = 16 << 20;
/// Tables of one state machine, as the WIT interface specifies.
pub const MACHINE_TABLES: usize = 64;
/// Tables of a state: the state machine's, plus the host table.
pub const STATE_TABLES: usize = MACHINE_TABLES + 1;
/// A migration, rebuild or check counts as endless after this many steps, and so many more for each
/// durable row.
pub const MACHINE_STEPS: u64 = 10_000;
pub const MACHINE_STEPS_PER_ROW: u64 = 4;
/// Table IDs from this one on are reserved for the host.
pub const HOST_TABLES_FROM: u32 = 0xffff_0000;
/// State machine components in the state. The oldest unused one is evicted.
pub const MACHINE_BLOBS: usize = 8;
/// The length of a state machine's name and version, and of table and metric names.
pub const MACHINE_NAME_BYTES: usize = 64;
/// The key of a row. etcd limits keys only by the request size.
pub const ROW_KEY_BYTES: usize = 8 << 20;
/// The value of a row.
pub const ROW_VALUE_BYTES: usize = 64 << 20;
/// Rows that one entry puts or deletes.
pub const ENTRY_WRITES: u64 = 16_000_000;
/// Keys and values that one entry writes, in bytes.
pub const ENTRY_WRITE_BYTES: u64 = 256 << 20;
/// Rows that one entry reports as events.
pub const ENTRY_EVENTS: usize = 4_000_000;
/// Events of one entry that stand for all its rows under a prefix.
pub const ENTRY_PREFIX_EVENTS: usize = 16;
/// The rows that an entry may also write for each row that it removes from a derived table.
pub const REMOVAL_WRITES: u64 = 8;
/// What such a row may take beyond twice the removed key: room to escape the key, and for metadata.
pub const REMOVAL_EXTRA_BYTES: usize = 64;
/// The response to one entry, in bytes.
pub const RESPONSE_BYTES: usize = 64 << 20;
/// The message of a rejection, in bytes.
pub const REJECTION_MESSAGE_BYTES: usize = 4 << 10;
/// The data that one call passes between a state machine and the host.
pub const MACHINE_CALL_BYTES: usize = 512 << 20;
/// The body of a query response.
pub const QUERY_RESPONSE_BYTES: usize = 512 << 20;
/// A query continuation, a maintenance command, or a cursor.
pub const CONTINUATION_BYTES: usize = 16 << 20;
/// The size at which a page of a scan ends, as the WIT interface specifies.
pub const PAGE_BYTES: usize = 1 << 20;
/// The rows of one checksum, and their size, not counting the last.
pub const CHECKSUM_ROWS: u32 = 1 << 16;
pub const CHECKSUM_BYTES: u32 = 16 << 20;

// Limits of modules. They also determine the results of entries.

/// The fuel that all modules of interface version 1 share for one entry, including the cost of their
/// reads. They block the apply thread for at most a third of a second (`docs/benchmark.md`).
pub const MODULE_FUEL: u64 = 40_000_000;
/// The linear memory of one such module's instance.
pub const MODULE_MEMORY_BYTES: usize = 8 << 20;
/// The number of keys, and separately of private rows, that one of its calls writes.
pub const MODULE_WRITES: usize = 1_000;
/// The total size of those writes.
pub const MODULE_WRITE_BYTES: usize = 4 << 20;
/// Keys or rows that one read returns, as the WIT interface specifies.
pub const MODULE_READ_ROWS: u32 = 1_000;
/// Operations of one entry that are passed to a module, and changed keys that all modules together
/// are notified of at once (about 10 ms to read). A request with more operations is rejected.
/// More changes come in pages. In earlier environments such a request is rejected too, and modules
/// are not notified of a single lease with more keys.
pub const MODULE_EVENTS: usize = 1_000;
/// The size of those keys and their old and new values.
pub const MODULE_EVENT_BYTES: usize = 2 << 20;
/// The keys of each page, if there are several and a module of interface version 1 reacts. The
/// operator cannot raise its fuel.
pub const MODULE_V1_PAGE_EVENTS: usize = 100;
/// What one module writes for all pages of a request. The host keeps it in memory.
pub const MODULE_REACTION_BYTES: usize = 512 << 20;
/// The result of a call.
pub const MODULE_RESULT_BYTES: usize = 2 << 20;
/// The length of a key prefix that a module is granted.
pub const MODULE_PREFIX_BYTES: usize = 1 << 10;
/// Prefixes of one module.
pub const MODULE_PREFIXES: usize = 16;
/// Modules in a cluster, including disabled ones.
pub const MODULES: usize = 32;
/// Module components in the state. The oldest unused one is evicted.
pub const MODULE_BLOBS: usize = 64;
/// Private rows of a removed module that one entry deletes, which takes a few milliseconds.
pub const MODULE_REMOVED_ROWS: usize = 500;
/// The size of those rows, including its components. The last row may exceed it.
pub const MODULE_REMOVED_BYTES: usize = 4 << 20;
/// Consecutive failures that disable a module whose failure policy is `disable`.
pub const MODULE_FAILURES: u32 = 10;

// Limits of modules of interface version 2. They also determine the results of entries.

/// The fuel of one module for one entry, unless the operator sets another. It is enough to check a
/// 200 KB document against a JSON Schema and a CEL rule, and blocks the apply thread for at most
/// eight seconds.
pub const MODULE_DEFAULT_FUEL: u64 = 2_000_000_000;
pub const MODULE_MAX_FUEL: u64 = 20_000_000_000;
/// The fuel for one page of a query, unless the operator sets another.
pub const MODULE_DEFAULT_QUERY_FUEL: u64 = 10_000_000_000;
pub const MODULE_MAX_QUERY_FUEL: u64 = 200_000_000_000;
/// The fuel for the start function, `_initialize` and `init` together.
pub const MODULE_INIT_FUEL: u64 = 20_000_000_000;
/// A module's linear memory, unless the operator sets another size.
pub const MODULE_DEFAULT_MEMORY_BYTES: usize = 64 << 20;
pub const MODULE_MAX_MEMORY_BYTES: usize = 512 << 20;
/// The size of one function. With the size of the module, it bounds the time to compile.
pub const MODULE_FUNCTION_BYTES: usize = 2 << 20;
/// Mutable globals of a module. Each is reset after every call.
pub const MODULE_GLOBALS: usize = 256;
/// Elements of a module's function tables, all together.
pub const MODULE_TABLE_ELEMENTS: u64 = 100_000;
/// A module's configuration.
pub const MODULE_CONFIG_BYTES: usize = 256 << 10;
/// The role and procedure names in a module's permissions, all together.
pub const MODULE_PERMISSION_BYTES: usize = 16 << 10;
/// The number of keys, and separately of private rows and timers, that one call writes.
pub const MODULE_V2_WRITES: usize = 10_000;
/// The total size of those writes.
pub const MODULE_V2_WRITE_BYTES: usize = 8 << 20;
/// Leases that one call grants or revokes.
pub const MODULE_LEASES: usize = 100;
/// The name of a timer, and separately its payload.
pub const MODULE_TIMER_BYTES: usize = 4 << 10;
/// The shortest interval of a repeating timer, in milliseconds.
pub const MODULE_TIMER_INTERVAL_MS: u64 = 10;
/// Random bytes that one import call returns.
pub const MODULE_RANDOM_BYTES: u32 = 64 << 10;
/// Calls through mounts that one transaction makes. Each has the full limits on writes.
pub const MODULE_CALLS_PER_TXN: usize = 16;
/// The length of a call's request ID.
pub const MODULE_REQUEST_ID_BYTES: usize = 128;
/// How long the result for a request ID is kept, in replicated time.
pub const MODULE_REQUEST_ID_MS: u64 = 600_000;
/// The results that one module keeps for a user, with half of those for other users. The last may
/// exceed it.
pub const MODULE_REQUEST_TABLE_BYTES: u64 = 256 << 20;
/// How long puts under a prefix are rejected after it was a mount, in replicated time.
pub const MODULE_FORMER_MOUNT_MS: u64 = 600_000;
/// Such prefixes in a cluster. The oldest is forgotten.
pub const MODULE_FORMER_MOUNTS: usize = 64;
/// The stored reason why a step of an activation hook failed, in characters.
pub const MODULE_STEP_REASON_CHARS: usize = 200;
/// The fuel for a query that a member makes on its own, such as that for a module's gauges.
pub const MODULE_HOST_QUERY_FUEL: u64 = 200_000_000;
/// The gauges of one module. Further ones are ignored.
pub const MODULE_GAUGES: usize = 100;
/// The name of such a gauge, and separately its item.
pub const MODULE_GAUGE_NAME_BYTES: usize = 256;
/// The procedures of one module whose calls are counted by name.
pub const MODULE_COUNTED_PROCEDURES: usize = 32;
/// A prefix that a call waits for is cut to this length.
pub const MODULE_WAIT_PREFIX_BYTES: usize = 256;
/// The different calls of which a member remembers that they have waited. One that it has forgotten
/// costs a log entry.
pub const MODULE_WAITING_KINDS: usize = 65_536;
/// The cursor of a query.
pub const MODULE_CURSOR_BYTES: usize = 64 << 10;

// Limits of local resources and diagnostics. They do not affect the results of entries.

/// The size of one chunk of a component upload in the log.
pub const MACHINE_CHUNK_BYTES: usize = 256 << 10;
/// Metrics that a state machine reports.
pub const MACHINE_METRICS: usize = 64;
/// The length of such a metric's help text.
pub const MACHINE_METRIC_HELP_BYTES: usize = 256;
/// The name of a procedure, in bytes.
pub const MODULE_PROCEDURE_BYTES: usize = 256;
/// Log lines that are kept per module.
pub const MODULE_LOG_LINES: usize = 1_000;
/// Module log lines in one response.
pub const MODULE_LOG_PAGE_LINES: usize = 64;
/// The size of the entries that are passed to a state machine at once, excluding the last entry. It
/// is only a few pages, because the instance's memory is reset after each batch.
pub const ENTRIES_AT_ONCE_BYTES: usize = 4 << 10;
/// Module queries that run at once on a member, each on its own thread.
pub const MODULE_QUERIES: usize = 4;
/// Idle instances that are kept per module: one for applying, and one per query thread.
pub const MODULE_IDLE_INSTANCES: usize = MODULE_QUERIES + 1;
/// An instance is dropped, not reset, after a call that wrote more of its memory than this.
pub const MODULE_RESET_BYTES: usize = 16 << 20;
/// A batch is committed once its modules have used this much fuel, so that a slow entry does not
/// delay the responses to earlier ones.
pub const MODULE_BATCH_FUEL: u64 = 100_000_000;
/// Timers of one module that the leader proposes at once.
pub const MODULE_TIMERS_AT_ONCE: usize = 100;
/// Concurrent instances of version 1 modules: one for applying, and the rest for reading metadata.
pub const MODULE_INSTANCES: u32 = 8;
/// Concurrent state machine instances: one for applying, one per query thread, and the rest for
/// checks and migrations.
pub const MACHINE_INSTANCES: u32 = 128;
/// The rows after which a dry run replays no further entry.
pub const REPLAYED_ROWS: usize = 200_000;
/// The memory for the writes of a migration's dry run. A larger one runs on a copy of the state.
pub const DRY_RUN_MEMORY_BYTES: u64 = 64 << 20;
/// The disk space that this copy leaves free.
pub const DRY_RUN_RESERVE_BYTES: u64 = 256 << 20;
/// The invalid rows that one entry corrects, and the size of their keys, excluding the last one.
pub const REPAIRED_ROWS: usize = 10_000;
pub const REPAIRED_KEY_BYTES: usize = 512 << 10;
/// Those that `machine repair` describes.
pub const DESCRIBED_INVALID_ROWS: usize = 20;
/// Recent log entries that a dry run replays.
pub const REPLAYED_ENTRIES: u64 = 1_000;
/// The size of their commands, excluding the last one. Later entries are skipped.
pub const REPLAYED_BYTES: usize = 1 << 20;
/// Queries that an instance serves before it is replaced.
pub const QUERIES_PER_INSTANCE: u32 = 10_000;
/// An instance whose memory a query has grown beyond this size, for example to sort a list, is
/// replaced at once. Wasm memory never shrinks.
pub const QUERY_INSTANCE_BYTES: usize = 8 << 20;
/// Batches that an instance applies before it is replaced.
pub const APPLIED_BATCHES: u32 = 1_000;
/// Functions in a component. Compiling takes a few kilobytes for each, and a component could hold
/// four million.
pub const COMPONENT_FUNCTIONS: u64 = 50_000;
/// Components queued for compilation. Further ones fail with an error that asks for a retry.
pub const COMPILATIONS: usize = 8;
/// How long a process waits for another that compiles the same component into a shared cache. Then
/// it compiles the component itself.
pub const COMPILE_LOCK_WAIT: std::time::Duration = std::time::Duration::from_secs(10);
/// Files in a user's cache of the built-in state machine: two per build of the server. The oldest
/// are deleted.
pub const USER_CACHE_FILES: usize = 8;
/// Lines that one state machine call may log. Further ones are dropped.
pub const LOG_LINES_PER_CALL: u32 = 16;
/// The length at which such a line is truncated.
pub const MACHINE_LOG_LINE_BYTES: usize = 1 << 10;
