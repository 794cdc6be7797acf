//! Keeps text from controlling a terminal, and writes to standard error.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};

use instar_config::logging::controls_terminal;

/// Writes to stderr at once, so that the text cannot interleave with stdout on a shared terminal.
pub fn write_err(text: &str) {
    let mut err = io::stderr().lock();
    let text = if err.is_terminal() { Cow::Owned(escaped(text.as_bytes())) } else { text.into() };
    // A failure of stderr cannot be reported anywhere.
    _ = err.write_all(text.as_bytes());
}

/// Escapes all control characters except tabs and line breaks.
///
/// JSON stays valid: it has only the characters from U+007F on unescaped, and those get JSON's own escapes.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let mut characters = chunk.valid().chars().peekable();
        while let Some(character) = characters.next() {
            // Writing to a string cannot fail.
            _ = match character {
                '\t' | '\n' => text.write_char(character),
                '\r' if characters.peek() == Some(&'\n') => text.write_char(character),
                ..' ' => write!(text, "\\x{:02x}", u32::from(character)),
                _ if controls_terminal(character) => {
                    write!(text, "\\u{:04x}", u32::from(character))
                }
                _ => text.write_char(character),
            };
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        let ordinary = "größe\t\\x1b 👩\u{200d}💻\r\nnext\n";
        assert_eq!(escaped(ordinary.as_bytes()), ordinary);
        assert_eq!(escaped(b"\x1b[2J\rover\x9b\x07"), r"\x1b[2J\x0dover\x9b\x07");
        let text = "\u{1b}\u{7f}\u{9b}\u{202e}";
        let json = escaped(serde_json::to_string(text).unwrap().as_bytes());
        assert_eq!(json, r#""\u001b\u007f\u009b\u202e""#);
    }
}
