//! JSON log lines on stderr, in the format of etcd's client.

use std::io::Write;

use time::OffsetDateTime;
use time::macros::format_description;

use crate::output::Object;

/// Logs one line in a single write, so that it cannot interleave with stdout on a shared terminal.
pub fn log(level: &str, message: &str, fields: &[(&str, &str)]) {
    let format =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:6]Z");
    let now = OffsetDateTime::now_utc().format(format).unwrap_or_default();
    let head = Object::new().quoted("level", level).quoted("ts", &now).quoted("msg", message);
    let object = fields.iter().fold(head, |object, (name, value)| object.quoted(name, value));
    let line = object.end() + "\n";
    // Ignore a closed stderr.
    _ = std::io::stderr().write_all(line.as_bytes());
}
