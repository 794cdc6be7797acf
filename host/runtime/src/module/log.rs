//! The lines that a module logs in one call, within the limits.

use instar_config::logging;

use crate::limits::{LOG_LINES_PER_CALL, MACHINE_LOG_LINE_BYTES};
pub(super) use crate::sandbox::abi::LogLevel as Level;

#[derive(Default)]
pub(crate) struct Lines(Vec<(Level, String)>);

impl Lines {
    /// Adds a line, truncated to the limit. Lines beyond the per-call limit are dropped.
    pub(super) fn push(&mut self, level: Level, text: &str) {
        if self.0.len() < LOG_LINES_PER_CALL as usize {
            let text = &text[..text.floor_char_boundary(MACHINE_LOG_LINE_BYTES)];
            self.0.push((level, text.to_owned()));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first line that reports an error, which for a panic is its message.
    pub(super) fn first_error(&self) -> Option<&str> {
        let error = self.0.iter().find(|(level, _)| matches!(level, Level::Error));
        error.map(|(_, text)| text.as_str())
    }

    /// Writes the lines to the server's log, and returns each with the name of its level.
    pub(super) fn emit(self, module: &str) -> Vec<(&'static str, String)> {
        let emit = |(level, line): (Level, String)| {
            let level = match level {
                Level::Debug => {
                    logging::debug!(module, "{line}");
                    "debug"
                }
                Level::Info => {
                    logging::debug!(module, "{line}");
                    "info"
                }
                Level::Warn => {
                    tracing::warn!(target: "module", module, "{line}");
                    "warn"
                }
                Level::Error => {
                    tracing::error!(target: "module", module, "{line}");
                    "error"
                }
            };
            (level, line)
        };
        self.0.into_iter().map(emit).collect()
    }
}
