//! Limits of state machines and modules.

use std::time::Duration;

// What a machine may ask for and give back (`runtime`). All of them decide answers, so a change needs a new
// `runtime::Environment`; a test in `runtime/engine.rs` pins each.

/// Linear memory of one instance of a machine, in bytes.
pub const MACHINE_MEMORY_BYTES: usize = 512 << 20;
/// The size of a component.
pub const COMPONENT_BYTES: usize = 16 << 20;
/// Tables of one machine; the contract's limit.
pub const MACHINE_TABLES: usize = 64;
/// Tables of a state: the machine's, and the host's own of machines.
pub const STATE_TABLES: usize = MACHINE_TABLES + 1;
/// Ids of tables from here on are the host's own.
pub const HOST_TABLES_FROM: u32 = 0xffff_0000;
/// Components in the state; the oldest of no use make room.
pub const MACHINE_BLOBS: usize = 8;
/// Names and versions of machines, and names of tables and figures.
pub const MACHINE_NAME_BYTES: usize = 64;
/// The key of a row. etcd's own limit is that of a request.
pub const ROW_KEY_BYTES: usize = 8 << 20;
/// The value of a row.
pub const ROW_VALUE_BYTES: usize = 64 << 20;
/// Rows that one entry writes or removes.
pub const ENTRY_WRITES: u64 = 16_000_000;
/// Keys and values that one entry writes, in bytes.
pub const ENTRY_WRITE_BYTES: u64 = 256 << 20;
/// Rows that one entry names as events.
pub const ENTRY_EVENTS: usize = 4_000_000;
/// The response to one entry, in bytes.
pub const RESPONSE_BYTES: usize = 64 << 20;
/// The message of a rejection, in bytes.
pub const REJECTION_MESSAGE_BYTES: usize = 4 << 10;
/// What one call passes between a machine and the host at once, in bytes.
pub const MACHINE_CALL_BYTES: usize = 512 << 20;
/// The body of a query's answer, in bytes.
pub const ANSWER_BYTES: usize = 512 << 20;
/// A continuation of a query, a command for the machine's own upkeep, or a cursor, in bytes.
pub const CONTINUATION_BYTES: usize = 16 << 20;
/// Rows of one page of a scan, in bytes: beyond them the page ends. The contract's figure.
pub const PAGE_BYTES: usize = 1 << 20;

// What a module may ask for in one entry. All of them decide answers, too.

/// Units of fuel of one entry, for all modules that have a part in it, and what their reads cost. A unit takes 0.01 to 1 ns,
/// so that the apply thread stands still for 40 ms at most (`runtime/fuel.rs`; measured by
/// `raft/machine_tests/module_costs.rs`).
pub const MODULE_FUEL: u64 = 40_000_000;
/// Linear memory of one instance of a module, in bytes.
pub const MODULE_MEMORY_BYTES: usize = 8 << 20;
/// Keys that one call writes, and rows of the module's own: of each so many.
pub const MODULE_WRITES: usize = 1_000;
/// The same in bytes, all together.
pub const MODULE_WRITE_BYTES: usize = 4 << 20;
/// Keys or rows that one read gives. The contract's figure.
pub const MODULE_READ_ROWS: u32 = 1_000;
/// Operations of one entry that a module is shown, and keys that all of them are told of together, which takes some 10 ms
/// to read. A request with more is refused. Time cannot be: leases end in parts, and of one with more modules hear nothing.
pub const MODULE_EVENTS: usize = 1_000;
/// The same, of keys and values before and after, in bytes.
pub const MODULE_EVENT_BYTES: usize = 2 << 20;
/// The answer of a call, in bytes.
pub const MODULE_RESULT_BYTES: usize = 2 << 20;
/// A prefix that a module is granted, in bytes.
pub const MODULE_PREFIX_BYTES: usize = 1 << 10;
/// Prefixes of one module.
pub const MODULE_PREFIXES: usize = 16;
/// Modules of a cluster, those that are disabled among them.
pub const MODULES: usize = 32;
/// Components of modules in the state; the oldest of no use make room.
pub const MODULE_BLOBS: usize = 64;
/// Rows of its own that one entry takes away of a module that is removed: some milliseconds.
pub const MODULE_REMOVED_ROWS: usize = 500;
/// The same in bytes, of its components as well; the last row may exceed it.
pub const MODULE_REMOVED_BYTES: usize = 4 << 20;
/// Failures in a row that disable a module whose failure policy is `disable`.
pub const MODULE_FAILURES: u32 = 10;

// What machines and modules cost the process, and may do beside that; what comes of an entry depends on none of these.

/// One piece of a component in the log.
pub const MACHINE_CHUNK_BYTES: usize = 256 << 10;
/// Figures that a machine tells of its state.
pub const MACHINE_FIGURES: usize = 64;
/// What one of them is, in words.
pub const MACHINE_FIGURE_HELP_BYTES: usize = 256;
/// The name of a procedure, in bytes.
pub const MODULE_PROCEDURE_BYTES: usize = 256;
/// Lines that are kept of what a module has logged.
pub const MODULE_LOG_LINES: usize = 1_000;
/// Lines of them in one message.
pub const MODULE_LOG_PAGE_LINES: usize = 64;
/// Entries that a machine is given at once, in bytes, but for the last one. A few pages: the instance that gets them is
/// cleared after each batch.
pub const ENTRIES_AT_ONCE_BYTES: usize = 4 << 10;
/// Instances of modules at the same time: one that is applied with, and those that say what they are.
pub const MODULE_INSTANCES: u32 = 8;
/// Instances of machines at the same time: one that applies, one a serving thread, and those that check and migrate.
pub const MACHINE_INSTANCES: u32 = 128;
/// Rows that the rehearsal of a machine holds; beyond it the rehearsal ends early.
pub const REHEARSAL_ROWS: usize = 200_000;
/// The last entries of the log, which a machine applies once more when it is rehearsed.
pub const REPLAYED_ENTRIES: u64 = 1_000;
/// Their commands, in bytes, but for the last one; the later ones are left out.
pub const REPLAYED_BYTES: usize = 1 << 20;
/// Calls that a reader's instance serves before it is made anew.
pub const READER_CALLS: u32 = 10_000;
/// Batches that an instance applies before it is made anew.
pub const APPLIED_BATCHES: u32 = 1_000;
/// Functions of a component. Compiling takes some kilobytes for each, and four million would fit in one.
pub const COMPONENT_FUNCTIONS: u64 = 50_000;
/// How long compiling a component may take that came by the network; one that takes longer is refused.
pub const COMPILE_TIME: Duration = Duration::from_secs(30);
/// Components that wait to be compiled; further ones are refused.
pub const COMPILATIONS: usize = 8;
/// Lines that one call of a machine may log; further ones are dropped.
pub const LOG_LINES_PER_CALL: u32 = 16;
/// A logged line, in bytes; the rest is cut off.
pub const MACHINE_LOG_LINE_BYTES: usize = 1 << 10;
