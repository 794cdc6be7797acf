//! JSON log lines on stderr, in the format of etcd's client.

use time::OffsetDateTime;
use time::macros::format_description;

use crate::output::Object;

pub fn log(level: &str, message: &str, fields: &[(&str, &str)]) {
    let format =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:6]Z");
    let now = OffsetDateTime::now_utc().format(format).unwrap_or_default();
    let head = Object::new().quoted("level", level).quoted("ts", &now).quoted("msg", message);
    let object = fields.iter().fold(head, |object, (name, value)| object.quoted(name, value));
    err_line!("{}", object.end());
}
