//! The terminal of a `top` that keeps running: its size, and the key that quits.

use std::future::pending;
use std::io::{IsTerminal as _, stdin, stdout};

use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use tokio::io::AsyncReadExt as _;
use unicode_width::UnicodeWidthChar as _;

use crate::failure::Failure;

/// In characters.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    pub columns: usize,
    pub rows: usize,
}

impl Size {
    pub const UNLIMITED: Size = Size { columns: usize::MAX, rows: usize::MAX };

    /// The current size of the terminal on stdout. A serial line may report none.
    pub fn of_terminal() -> Size {
        match termios::tcgetwinsize(stdout()) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
                Size { columns: size.ws_col.into(), rows: size.ws_row.into() }
            }
            _ => Size::UNLIMITED,
        }
    }

    /// The start of a text, so that nothing wraps or scrolls. The last row is for the cursor.
    pub fn fit(self, text: &str) -> String {
        let lines = text.lines().take(self.rows.saturating_sub(1).max(1));
        Vec::from_iter(lines.map(|line| shorten(line, self.columns))).join("\n")
    }
}

/// Cuts a text that is wider than `columns`, and marks that with `…`.
pub fn shorten(text: &str, columns: usize) -> String {
    let width = |character: char| character.width().unwrap_or(0);
    if text.chars().map(width).sum::<usize>() <= columns {
        return text.to_owned();
    }
    let mut kept = String::new();
    let mut used = 1;
    for character in text.chars() {
        used += width(character);
        if used > columns {
            break;
        }
        kept.push(character);
    }
    kept + "…"
}

/// Restores the terminal's modes when it is dropped.
struct Modes(Termios);

impl Drop for Modes {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = termios::tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}

/// Waits until the user types `q`. Without a terminal, or in the background, it waits for ever.
pub async fn quit() -> Result<(), Failure> {
    let is_foreground = termios::tcgetpgrp(stdin()) == Ok(rustix::process::getpgrp());
    if !is_foreground || !stdout().is_terminal() {
        return pending().await;
    }
    let saved = Modes(termios::tcgetattr(stdin()).map_err(std::io::Error::from)?);
    let mut modes = saved.0.clone();
    modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
    modes.special_codes[SpecialCodeIndex::VMIN] = 1;
    modes.special_codes[SpecialCodeIndex::VTIME] = 0;
    termios::tcsetattr(stdin(), OptionalActions::Now, &modes).map_err(std::io::Error::from)?;
    let mut keys = tokio::io::stdin();
    while !matches!(keys.read_u8().await?, b'q' | b'Q') {}
    Ok(())
}
