//! Formats one log line. All text is escaped, so that it cannot break the line or control a
//! terminal.

use std::error::Error;
use std::fmt::{Debug, Write};

use jiff::Timestamp;
use tracing::Event;
use tracing::field::{Field, Visit};

use crate::{LogFormat, LogLevel, limits};

/// A formatted event.
pub(super) struct Line {
    /// The call site, as `directory/file:line`.
    caller: String,
    message: String,
    /// The fields as comma-separated JSON members, without the braces.
    fields: String,
    is_fatal: bool,
}

impl Line {
    pub(super) fn new(event: &Event<'_>) -> Line {
        let metadata = event.metadata();
        let caller = caller(metadata.file().unwrap_or("unknown"), metadata.line().unwrap_or(0));
        let mut line =
            Line { caller, message: String::new(), fields: String::new(), is_fatal: false };
        event.record(&mut line);
        line
    }

    pub(super) fn is_fatal(&self) -> bool {
        self.is_fatal
    }

    /// Renders the line, including its newline.
    pub(super) fn render(&self, level: LogLevel, now: Timestamp, format: LogFormat) -> String {
        let level = match level {
            LogLevel::Debug => "debug",
            LogLevel::Info => "info",
            LogLevel::Warn => "warn",
            LogLevel::Error => "error",
            LogLevel::Fatal => "fatal",
        };
        let time = timestamp(now);
        let Line { caller, message, fields, .. } = self;
        let comma = if fields.is_empty() { "" } else { "," };
        match format {
            LogFormat::Json => format!(
                "{{\"level\":\"{level}\",\"ts\":\"{time}\",\"caller\":{},\"msg\":{}{comma}{fields}}}\n",
                quoted(caller),
                quoted(message),
            ),
            LogFormat::Console if fields.is_empty() => {
                format!("{time}\t{level}\t{caller}\t{}\n", one_line(message))
            }
            LogFormat::Console => {
                format!("{time}\t{level}\t{caller}\t{}\t{{{fields}}}\n", one_line(message))
            }
        }
    }

    /// Adds a field whose value is already JSON.
    fn add(&mut self, field: &Field, json: &str) {
        if self.fields.len() + json.len() > limits::LOG_LINE_BYTES {
            return;
        }
        if !self.fields.is_empty() {
            self.fields.push(',');
        }
        self.fields.push_str(&quoted(field.name()));
        self.fields.push(':');
        self.fields.push_str(json);
    }

    fn add_text(&mut self, field: &Field, text: &str) {
        let text = truncated(text);
        if field.name() == "message" {
            self.message.push_str(text);
        } else {
            self.add(field, &quoted(text));
        }
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let mut text = String::new();
        // Writing to a `String` cannot fail. If the value's `Debug` fails, keep the partial output.
        let _ = write!(text, "{value:?}");
        self.add_text(field, &text);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add_text(field, value);
    }

    fn record_error(&mut self, field: &Field, value: &(dyn Error + 'static)) {
        self.add_text(field, &value.to_string());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        if field.name() == "fatal" {
            self.is_fatal = value;
        } else {
            self.add(field, if value { "true" } else { "false" });
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, &value.to_string());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, &value.to_string());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, &serde_json::Value::from(value).to_string());
    }
}

/// Whether a character could control a terminal, break a line or reorder it.
pub fn controls_terminal(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Untrusted text as one word of a command that a user is told to paste. Control characters become
/// escapes first, because quotes do not stop an interactive shell from acting on them.
pub fn shell_word(text: &str) -> String {
    match shlex::try_quote(&one_line(text)) {
        Ok(word) => word.into_owned(),
        Err(error) => unreachable!("a zero byte has been escaped: {error}"),
    }
}

/// Escapes the characters in untrusted text that could break a line or control a terminal.
pub fn one_line(text: &str) -> String {
    escaped(text, |character, line| line.extend(character.escape_default()))
}

/// A key or other untrusted bytes as text. A backslash is doubled. `\xNN` stands for each byte of
/// invalid UTF-8, and of a character that could control a terminal or reorder the line.
pub fn printable(bytes: &[u8]) -> String {
    let escape = |bytes: &[u8]| String::from_iter(bytes.iter().map(|it| format!("\\x{it:02x}")));
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\\' => text.push_str("\\\\"),
                _ if controls_terminal(character) => {
                    text.push_str(&escape(character.encode_utf8(&mut [0; 4]).as_bytes()));
                }
                _ => text.push(character),
            }
        }
        text.push_str(&escape(chunk.invalid()));
    }
    text
}

/// A JSON string. serde_json escapes only the control characters below U+0020.
fn quoted(text: &str) -> String {
    escaped(&serde_json::Value::from(text).to_string(), |character, line| {
        line.push_str(&format!("\\u{:04x}", u32::from(character)));
    })
}

fn escaped(text: &str, escape: impl Fn(char, &mut String)) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if controls_terminal(character) {
            escape(character, &mut line)
        } else {
            line.push(character)
        }
    }
    line
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(limits::LOG_LINE_BYTES / 4)]
}

/// Keeps the last directory and the file name, as zap does. Every crate has a `src`, so the crate's
/// directory stands for that.
fn caller(file: &str, line: u32) -> String {
    let file = file.replace("/src/", "/");
    let start = file.rmatch_indices(['/', '\\']).nth(1).map_or(0, |(at, _)| at + 1);
    format!("{}:{line}", &file[start..])
}

/// `2006-01-02T15:04:05.000000Z`, always in UTC.
pub(super) fn timestamp(now: Timestamp) -> String {
    format!("{now:.6}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_word_is_one_word_that_runs_nothing() {
        assert_eq!(shell_word("queue-2"), "queue-2");
        for text in ["$(exit 1)", "a b", "`exit 1`", "it's", "\"\\!", "*", "", "a\nb\0"] {
            let command = format!("printf '[%s]' {}", shell_word(text));
            let run = std::process::Command::new("sh").args(["-c", &command]).output().unwrap();
            assert_eq!(run.stdout, format!("[{}]", one_line(text)).as_bytes(), "{command}");
        }
    }

    #[test]
    fn printable_escapes_what_could_mislead() {
        assert_eq!(printable("/größe/a b".as_bytes()), "/größe/a b");
        assert_eq!(printable(b"\x1b[2J\n\xff\\x00"), r"\x1b[2J\x0a\xff\\x00");
        assert_eq!(printable("\u{9b}\u{202e}".as_bytes()), r"\xc2\x9b\xe2\x80\xae");
    }

    fn line() -> Line {
        Line {
            caller: caller("host/api/src/serve.rs", 7),
            message: "said \"so\"".to_owned(),
            fields: String::new(),
            is_fatal: false,
        }
    }

    #[test]
    fn lines_match_the_zap_format() {
        let now = Timestamp::from_nanosecond(1_795_413_041_936_305_999).unwrap();
        let mut line = line();
        let json = line.render(LogLevel::Info, now, LogFormat::Json);
        assert_eq!(
            json,
            "{\"level\":\"info\",\"ts\":\"2026-11-23T05:50:41.936305Z\",\"caller\":\"api/serve.rs:7\",\
             \"msg\":\"said \\\"so\\\"\"}\n"
        );
        line.fields.push_str("\"a\":1");
        let json = line.render(LogLevel::Fatal, now, LogFormat::Json);
        assert!(json.ends_with(",\"msg\":\"said \\\"so\\\"\",\"a\":1}\n"), "{json}");
        assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok());
        let console = line.render(LogLevel::Warn, now, LogFormat::Console);
        assert_eq!(
            console,
            "2026-11-23T05:50:41.936305Z\twarn\tapi/serve.rs:7\tsaid \"so\"\t{\"a\":1}\n"
        );
    }

    #[test]
    fn line_breaks_are_escaped() {
        let text = "a\nb\rc\u{1b}[2J\u{85}\u{2028}\td\u{e9}";
        let fields = format!("\"key\":{}", quoted(text));
        let line = Line { message: text.to_owned(), fields, ..line() };
        let render = |format| line.render(LogLevel::Warn, Timestamp::UNIX_EPOCH, format);
        let console = render(LogFormat::Console);
        assert_eq!(
            console.split('\t').nth(3),
            Some("a\\nb\\rc\\u{1b}[2J\\u{85}\\u{2028}\\td\u{e9}")
        );
        let json = render(LogFormat::Json);
        let parsed: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!([&parsed["msg"], &parsed["key"]], [text; 2]);
        for rendered in [console, json] {
            let breaks = rendered.matches(['\n', '\r', '\u{1b}', '\u{85}', '\u{2028}']);
            assert_eq!(breaks.count(), 1, "{rendered}");
        }
    }

    #[test]
    fn caller_paths_are_shortened() {
        assert_eq!(caller("main.rs", 1), "main.rs:1");
        assert_eq!(caller("src/main.rs", 1), "src/main.rs:1");
        assert_eq!(caller("/a/b/c/d.rs", 1), "c/d.rs:1");
    }
}
