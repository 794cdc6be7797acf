//! Formats and joins lines, and writes them to stdout.

use std::io::Write as _;

use crate::failure::{self, Failure};

/// Clears the screen and moves the cursor to the top.
pub const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// Writes to stdout. A closed pipe ends the command without a message.
pub fn write_out(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    let written = out.write_all(bytes).and_then(|()| out.flush());
    match written {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            Err(Failure::silent(failure::ERROR))
        }
        written => Ok(written?),
    }
}

/// Joins lines, escaping control characters so that text from a state machine or module cannot add
/// lines.
pub fn joined(lines: &[String]) -> String {
    lines.iter().map(|line| instar_config::logging::one_line(line)).collect::<Vec<_>>().join("\n")
}

/// A number with its noun, as in "1 key" and "2 keys".
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Writes a line to stdout.
pub fn line(text: impl AsRef<str>) -> Result<(), Failure> {
    write_out(format!("{}\n", text.as_ref()).as_bytes())
}
