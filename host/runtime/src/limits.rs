//! Limits of state machines and modules.

pub use instar_config::limits::*;

// Limits of a state machine. They determine the results of entries, so a change needs a new
// `Environment`. A test in the runtime's `engine/mod.rs` pins each.

/// The linear memory of one state machine instance.
pub const MACHINE_MEMORY_BYTES: usize = 512 << 20;
/// Maximum size of a guest's function table, which holds its indirectly called functions.
pub const TABLE_ELEMENTS: usize = 20_000;
/// The value of a row.
pub const ROW_VALUE_BYTES: usize = 64 << 20;
/// Rows that one entry puts or deletes.
pub const ENTRY_WRITES: u64 = 16_000_000;
/// Rows that one entry reports as events.
pub const ENTRY_EVENTS: usize = 4_000_000;
/// The rows that an entry may also write for each row that it removes from a derived table.
pub const REMOVAL_WRITES: u64 = 8;
/// The response to one entry, in bytes.
pub const RESPONSE_BYTES: usize = 64 << 20;
/// The data that one call passes between a state machine and the host.
pub const MACHINE_CALL_BYTES: usize = 512 << 20;
/// A query continuation, a maintenance command, or a cursor.
pub const CONTINUATION_BYTES: usize = 16 << 20;
/// The size at which a page of a scan ends, as the WIT interface specifies.
pub const PAGE_BYTES: usize = 1 << 20;
/// The rows of one checksum, and their size, not counting the last.
pub const CHECKSUM_ROWS: u32 = 1 << 16;
pub const CHECKSUM_BYTES: u32 = 16 << 20;

// Limits of modules. They also determine the results of entries.

/// The linear memory of an instance of a module of interface version 1.
pub const MODULE_MEMORY_BYTES: usize = 8 << 20;
/// The number of keys, and separately of private rows, that one of its calls writes.
pub const MODULE_WRITES: usize = 1_000;
/// The total size of those writes.
pub const MODULE_WRITE_BYTES: usize = 4 << 20;
/// Keys or rows that one read returns, as the WIT interface specifies.
pub const MODULE_READ_ROWS: u32 = 1_000;
/// The result of a call.
pub const MODULE_RESULT_BYTES: usize = 2 << 20;

// Limits of modules of interface version 2. They also determine the results of entries.

/// The fuel for the start function, `_initialize` and `init` together.
pub const MODULE_INIT_FUEL: u64 = 20_000_000_000;
/// The size of one function. With the size of the module, it bounds the time to compile.
pub const MODULE_FUNCTION_BYTES: usize = 2 << 20;
/// Mutable globals of a module. Each is reset after every call.
pub const MODULE_GLOBALS: usize = 256;
/// Elements of a module's function tables, all together.
pub const MODULE_TABLE_ELEMENTS: u64 = 100_000;
/// The total size of what one call writes.
pub const MODULE_V2_WRITE_BYTES: usize = 8 << 20;
/// The name of a timer, and separately its payload.
pub const MODULE_TIMER_BYTES: usize = 4 << 10;
/// Random bytes that one import call returns.
pub const MODULE_RANDOM_BYTES: u32 = 64 << 10;
/// The procedures of one module whose calls are counted by name.
pub const MODULE_COUNTED_PROCEDURES: usize = 32;

// Limits of local resources and diagnostics. They do not affect the results of entries.

/// Metrics that a state machine reports.
pub const MACHINE_METRICS: usize = 64;
/// The length of such a metric's help text.
pub const MACHINE_METRIC_HELP_BYTES: usize = 256;
/// Log lines that are kept per module.
pub const MODULE_LOG_LINES: usize = 1_000;
/// The size of the entries that are passed to a state machine at once, excluding the last entry. It
/// is only a few pages, because the instance's memory is reset after each batch.
pub const ENTRIES_AT_ONCE_BYTES: usize = 4 << 10;
/// Idle instances that are kept per module: one for applying, and one per query thread.
pub const MODULE_IDLE_INSTANCES: usize = MODULE_QUERIES + 1;
/// An instance is dropped, not reset, after a call that wrote more of its memory than this.
pub const MODULE_RESET_BYTES: usize = 16 << 20;
/// Concurrent instances of version 1 modules: one for applying, and the rest for reading metadata.
pub const MODULE_INSTANCES: u32 = 8;
/// Concurrent state machine instances: one for each of `MAX_CLIENT_THREADS`, about 70 for query
/// threads and background tasks, and the rest for checks and migrations.
pub const MACHINE_INSTANCES: u32 = MAX_CLIENT_THREADS as u32 + 96;
/// How long a call waits for one of those. Then it fails, because the holders may be waiting too.
pub const INSTANCE_WAIT: std::time::Duration = std::time::Duration::from_secs(30);
/// Queries that an instance serves before it is replaced.
pub const QUERIES_PER_INSTANCE: u32 = 10_000;
/// An instance whose memory a query has grown beyond this size, for example to sort a list, is
/// replaced at once. Wasm memory never shrinks.
pub const QUERY_INSTANCE_BYTES: usize = 8 << 20;
/// A response up to this size takes nothing of the member's `ResponseMemory`. The limits per connection bound
/// such responses. A larger one takes the memory in steps.
pub const CLAIM_FREE_BYTES: usize = 512 << 10;
pub const CLAIM_STEP_BYTES: usize = 1 << 20;
/// The same size for a watcher's response. No limit per connection bounds those.
pub const EVENTS_CLAIM_FREE_BYTES: usize = 64 << 10;
/// From this size on, the buffer of a response gets the address space for the largest response.
pub const RESERVED_BUFFER_BYTES: usize = 16 << 20;
/// That size is at most the memory for responses divided by this. A growing buffer leaves about twice its size
/// with the allocator, which no claim counts.
pub const RESERVED_BUFFER_DIVISOR: usize = 64;
/// Batches that an instance applies before it is replaced.
pub const APPLIED_BATCHES: u32 = 1_000;
/// Functions in a component. Compiling takes a few kilobytes for each, and a component could hold
/// four million.
pub const COMPONENT_FUNCTIONS: u64 = 50_000;
/// Globals in a state machine or a module of version 1. Each instance takes 16 bytes for each.
pub const COMPONENT_GLOBALS: u64 = 65_536;
/// Components queued for compilation. Further ones fail with an error that asks for a retry.
pub const COMPILATIONS: usize = 8;
/// How long a process waits for another that compiles the same component into a shared cache. Then
/// it compiles the component itself.
pub const COMPILE_LOCK_WAIT: std::time::Duration = std::time::Duration::from_secs(10);
/// Files in a user's cache of built-in code: up to ten per build of the server. The oldest are
/// deleted.
pub const USER_CACHE_FILES: usize = 24;
/// The length at which a guest's log line is truncated.
pub const MACHINE_LOG_LINE_BYTES: usize = 1 << 10;
