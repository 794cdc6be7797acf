//! The server's log, in the zap format that etcd writes.
//!
//! - It subscribes to `tracing` events. Spans are ignored, so each event must carry its own
//!   context.
//! - Logging never blocks. A dedicated thread writes the lines, and they are dropped and counted if
//!   the output is too slow.
//! - Other crates are logged from `warn` up, and their errors are downgraded to warnings.
//! - openraft's warnings appear only at `debug`: it logs every failed message, while the Raft
//!   transport logs each outage once.
//! - zap's `fatal` is an error event with the field `fatal = true`. It does not exit the process.
//! - zap's `debug` is an info event with a special target (`debug!`), because `tracing`'s lower
//!   levels are compiled out.

mod line;
mod rotation;
#[cfg(test)]
mod tests;
mod writer;

use std::path::PathBuf;
use std::time::Duration;

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber, info, warn};

use crate::{Config, LogConfig, LogFormat, LogLevel, Notice};
pub use line::{controls_terminal, one_line, printable, shell_word};
pub use rotation::RotatingFile;
pub use writer::Flusher;
use writer::Writer;

/// The `tracing` target of debug events.
pub const DEBUG: &str = "host::debug";

/// Logs at level `debug`. Takes the same arguments as `tracing`'s macros.
#[macro_export]
macro_rules! debug {
    ($($fields:tt)+) => {
        tracing::event!(target: $crate::logging::DEBUG, tracing::Level::INFO, $($fields)+)
    };
}
pub use debug;

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("cannot open the log {path:?}: {source}; change --log-outputs")]
    Open { path: PathBuf, source: std::io::Error },
    #[error("cannot start the log writer thread: {0}")]
    Thread(std::io::Error),
    #[error("logging is already set up")]
    AlreadySetUp,
}

/// Installs the global logger. Call `Flusher::flush` before exiting, to write queued lines.
///
/// # Errors
/// An output cannot be opened.
pub fn set_up(config: &LogConfig) -> Result<Flusher, LogError> {
    let (writer, flusher) = Writer::start(config)?;
    let log = Log { level: config.level, format: config.format, writer };
    tracing::subscriber::set_global_default(log).map_err(|_| LogError::AlreadySetUp)?;
    Ok(flusher)
}

/// The time that was `ago` before now, in the format of the log.
pub fn time_before(ago: Duration) -> String {
    line::timestamp(jiff::Timestamp::now() - ago)
}

/// Logs the notices and warnings from parsing the configuration.
pub fn announce(config: &Config) {
    config.notices.iter().for_each(log_notice);
    if config.has_default_name() {
        warn!(
            name = config.name,
            "it isn't recommended to use default name, please set a value for --name"
        );
    }
}

fn log_notice(notice: &Notice) {
    match notice {
        Notice::Used { variable, value } => info!(
            "variable-name" = variable,
            "variable-value" = value,
            "recognized and used environment variable"
        ),
        Notice::Unrecognized { variable } => {
            warn!("environment-variable" = variable, "unrecognized environment variable")
        }
        Notice::WithoutEffect { flag, reason } => {
            warn!("flag-name" = flag, reason, "flag has no effect")
        }
        Notice::Deprecated { flag, successor, is_overridden: false } => {
            warn!("flag-name" = flag, "--{flag} is deprecated; use --{successor}")
        }
        Notice::Deprecated { flag, successor, is_overridden: true } => warn!(
            "flag-name" = flag,
            successor, "--{flag} is deprecated, and ignored because its successor is set"
        ),
        Notice::LocalAddress { address: Some(address) } => {
            info!("LocalAddr" = %address, "setting member local address")
        }
        Notice::LocalAddress { address: None } => {
            warn!("unable to set a member local address due to lack of suitable local addresses")
        }
        Notice::Ignored { flag } => {
            warn!("flag-name" = flag, "flag is no longer supported - ignoring")
        }
        Notice::File { path } => info!(
            path,
            "loaded server configuration; of the other flags and environment variables, only Instar's own apply"
        ),
        Notice::Unsafe { problem } => warn!(problem, "starting despite an unsafe setting"),
        Notice::EmptyFile => {
            warn!("the configuration file is empty; all settings have their defaults")
        }
        Notice::IgnoredSyntaxError { reason } => {
            warn!(reason, "ignoring the rest of the configuration file")
        }
        Notice::UnknownKey { key } => {
            warn!(key, "unknown key in the configuration file - ignoring")
        }
        Notice::StrayKey { key, advice } => {
            warn!(key, advice, "this key takes effect, although etcd ignores it there")
        }
        Notice::Lowered { flag, given, taken } => {
            warn!("flag-name" = flag, given, "--{flag} is too large; using {taken}")
        }
        Notice::Insecure { side, url } => warn!(
            endpoint = side,
            url,
            "scheme is http or unix while key and cert files are present; ignoring key and cert files"
        ),
        Notice::Unprotected { flag, url } => warn!(
            url,
            "--{flag} does not protect this URL, which has no TLS and accepts anybody; change its \
             scheme to https or unixs"
        ),
        Notice::SkippedCipherSuites { suites } => warn!(
            "cipher-suites" = suites,
            "cipher suites without AEAD or forward secrecy are not supported - ignoring"
        ),
        Notice::JwtOption { name } => warn!(name, "unknown JWT option - ignoring"),
        Notice::BcryptCost { given, taken } => warn!(
            "given-cost" = given,
            "default-cost" = taken,
            "use default bcrypt cost instead of the invalid given cost"
        ),
    }
}

struct Log {
    level: LogLevel,
    format: LogFormat,
    writer: Writer,
}

impl Log {
    /// Whether such an event could be logged. Errors count as fatal here, because only an event's
    /// fields distinguish the two.
    fn is_enabled(&self, metadata: &Metadata<'_>) -> bool {
        if !metadata.is_event() {
            return false;
        }
        let level = match level_of(metadata) {
            LogLevel::Error => LogLevel::Fatal,
            level => level,
        };
        let is_suppressed = self.level > LogLevel::Debug && is_handled_failure(metadata);
        !is_suppressed && level >= self.level && (is_ours(metadata) || level >= LogLevel::Warn)
    }
}

fn level_of(metadata: &Metadata<'_>) -> LogLevel {
    match *metadata.level() {
        Level::ERROR => LogLevel::Error,
        Level::WARN => LogLevel::Warn,
        Level::INFO if metadata.target() != DEBUG => LogLevel::Info,
        _ => LogLevel::Debug,
    }
}

/// Whether openraft reports a failure that the Raft layer retries or reports itself: that of one
/// message, of which there are many per second while a peer is down, or that of a membership change.
fn is_handled_failure(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    target.starts_with("openraft::replication")
        || target == "openraft::raft::api::management"
        || target.starts_with("openraft") && *metadata.level() == Level::WARN
}

fn is_ours(metadata: &Metadata<'_>) -> bool {
    let krate = metadata.target().split("::").next().unwrap_or_default();
    krate == "host" || krate.starts_with("instar")
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.is_enabled(metadata)
    }

    /// Lets verbose crates skip disabled events cheaply.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(match self.level {
            LogLevel::Debug | LogLevel::Info => LevelFilter::INFO,
            LogLevel::Warn => LevelFilter::WARN,
            LogLevel::Error | LogLevel::Fatal => LevelFilter::ERROR,
        })
    }

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let line = line::Line::new(event);
        let level = match level_of(metadata) {
            LogLevel::Error if !is_ours(metadata) => LogLevel::Warn,
            LogLevel::Error if line.is_fatal() => LogLevel::Fatal,
            level => level,
        };
        if level >= self.level {
            let now = jiff::Timestamp::now();
            self.writer.write(line.render(level, now, self.format));
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
