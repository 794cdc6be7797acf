//! JSON log lines on stderr, in the format of etcd's client.

use jiff::Timestamp;

use crate::output::Object;

pub fn log(level: &str, message: &str, fields: &[(&str, &str)]) {
    let now = format!("{:.6}", Timestamp::now());
    let head = Object::new().quoted("level", level).quoted("ts", &now).quoted("msg", message);
    let object = fields.iter().fold(head, |object, (name, value)| object.quoted(name, value));
    err_line!("{}", object.end());
}
