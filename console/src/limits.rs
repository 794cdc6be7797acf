//! Limits of the web console.

use std::time::Duration;

pub use instar_config::limits::*;

/// A request that holds only a token or a few fields.
pub const CONSOLE_SMALL_REQUEST_BYTES: usize = 32 << 10;
/// How long the health checks wait for one call. Unreachable members are reported sooner.
pub const CONSOLE_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// A request to format or compare values. Two hex dumps of 1.5 MiB values take 16 MiB.
pub const CONSOLE_TOOL_REQUEST_BYTES: usize = 24 << 20;
/// The total size of such requests in the server. Further ones are rejected. Each counts as at
/// least `CONSOLE_SMALL_REQUEST_BYTES`.
pub const CONSOLE_TOOL_QUEUE_BYTES: usize = 64 << 20;
/// Such requests that run at once, so that they cannot take more CPUs from clients.
pub const CONSOLE_TOOL_THREADS: usize = 1;
/// The nesting depth of a value that is formatted. It bounds recursion.
pub const CONSOLE_FORMAT_DEPTH: usize = 64;
/// The scalars and collections in a JSON value that is formatted. A 1.5 MiB value has fewer.
pub const CONSOLE_FORMAT_NODES: usize = 1 << 20;
/// One formatted value.
pub const CONSOLE_FORMAT_OUTPUT_BYTES: usize = 16 << 20;
/// A larger text is not parsed as YAML, which is far slower than JSON.
pub const CONSOLE_YAML_BYTES: usize = 256 << 10;
/// The scalars and collections in a YAML value, with aliases expanded.
pub const CONSOLE_YAML_NODES: usize = 100_000;
/// A Kubernetes object that is decoded. It matches etcd's default request limit.
pub const CONSOLE_KUBERNETES_BYTES: usize = 1_536 << 10;
/// The lines on each side of a diff. A hex dump of 1.5 MiB has 98,304.
pub const CONSOLE_DIFF_LINES: usize = 250_000;
/// The changed text in one diff that is also compared by word.
pub const CONSOLE_DIFF_INLINE_BYTES: usize = 3 << 20;
/// How long a diff looks for common lines and words. It then reports the rest as replaced.
pub const CONSOLE_DIFF_TIMEOUT: Duration = Duration::from_secs(1);
/// A request for a plan, with its file, may be this many times the size of the largest plan.
pub const CONSOLE_PLAN_FILE_FACTOR: u64 = 2;
/// The keys of each action that the preview of a plan names.
pub const CONSOLE_PLAN_LISTED_KEYS: u64 = 5;
/// A page of an export ends once it has this size.
pub const CONSOLE_EXPORT_PAGE_BYTES: usize = 8 << 20;
