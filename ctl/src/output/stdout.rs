//! Writes to standard output.
//!
//! Invariants:
//! - No control character reaches a terminal, except tabs, line breaks and `instarctl`'s own.
//! - A pipe or a file gets every byte unchanged.

use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::LazyLock;

use crate::failure::{self, Failure};
use crate::terminal::escaped;

/// Clears the screen and moves the cursor to the top.
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";

static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

/// Writes text to stdout. A closed pipe ends the command without a message.
pub fn write_out(bytes: &[u8]) -> Result<(), Failure> {
    if *IS_TERMINAL { write_raw(escaped(bytes).as_bytes()) } else { write_raw(bytes) }
}

/// Writes a line to stdout.
pub fn line(text: impl AsRef<str>) -> Result<(), Failure> {
    write_out(format!("{}\n", text.as_ref()).as_bytes())
}

/// Replaces the content of the screen.
pub fn redraw(text: &str) -> Result<(), Failure> {
    write_raw(&[CLEAR_SCREEN, escaped(text.as_bytes()).as_bytes(), b"\n"].concat())
}

/// Writes a binary format to stdout.
pub(super) fn write_raw(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            Err(Failure::silent(failure::ERROR))
        }
        written => Ok(written?),
    }
}

/// A key or a name as it is printed. On a terminal, a line break in it must not look like another row.
pub fn name(bytes: &[u8]) -> Cow<'_, [u8]> {
    if *IS_TERMINAL && bytes.contains(&b'\n') {
        Vec::from_iter(bytes.split(|byte| *byte == b'\n')).join(&br"\x0a"[..]).into()
    } else {
        bytes.into()
    }
}

/// Like [`name`], for text.
pub fn name_text(text: &str) -> String {
    String::from_utf8_lossy(&name(text.as_bytes())).into_owned()
}
