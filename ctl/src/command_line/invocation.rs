//! `Invocation`: a parsed command with its arguments and flag values.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Command, Flag, Kind};
use crate::go;

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Bool(bool),
    Text(String),
    Integer(i64),
    Unsigned(u64),
    Duration(Duration),
    List(Vec<String>),
}

impl Value {
    pub fn parse(kind: Kind, text: &str) -> Result<Self, go::ParseError> {
        Ok(match kind {
            Kind::Bool => Self::Bool(go::parse_bool(text)?),
            Kind::Text => Self::Text(text.to_owned()),
            Kind::Integer => Self::Integer(go::parse_signed(text, 10)?),
            Kind::Unsigned => Self::Unsigned(go::parse_unsigned(text, 10)?),
            Kind::Duration => Self::Duration(go::parse_duration(text)?),
            Kind::Repeated => Self::List(vec![text.to_owned()]),
            Kind::List => Self::List(match text {
                "" => Vec::new(),
                text => fields(text),
            }),
        })
    }
}

/// Splits a CSV line, which is how etcdctl parses lists. Quotes around a field are removed.
fn fields(text: &str) -> Vec<String> {
    let (mut fields, mut field, mut is_quoted) = (Vec::new(), String::new(), false);
    for character in text.chars() {
        match character {
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            character => field.push(character),
        }
    }
    fields.push(field);
    fields
}

/// A command with its arguments and flags.
#[derive(Clone, Debug)]
pub struct Invocation {
    pub root: &'static Command,
    pub command: &'static Command,
    /// The command's path, starting with the program name.
    pub path: Vec<&'static str>,
    /// Positional arguments.
    pub arguments: Vec<String>,
    /// The number of arguments before `--`, if it was given.
    pub dash: Option<usize>,
    pub(super) flags: Vec<&'static Flag>,
    pub(super) given: BTreeMap<&'static str, Value>,
}

impl Invocation {
    /// The command's path without the program name.
    pub fn name(&self) -> String {
        self.path[1..].join(" ")
    }

    /// Whether the flag was set on the command line or by the environment.
    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// The flags inherited from parent commands. Environment variables can set these.
    pub fn inherited(&self) -> impl Iterator<Item = &'static Flag> {
        let own = self.command;
        self.flags.iter().copied().filter(move |flag| {
            !own.flags.iter().chain(own.shared).any(|other| other.name == flag.name)
        })
    }

    pub fn set(&mut self, name: &'static str, value: Value) {
        match (self.given.get_mut(name), value) {
            (Some(Value::List(all)), Value::List(more)) => all.extend(more),
            (_, value) => {
                self.given.insert(name, value);
            }
        }
    }

    fn value(&self, name: &str) -> Option<Value> {
        let given = self.given.get(name).cloned();
        given.or_else(|| {
            let flag = self.flags.iter().find(|flag| flag.name == name)?;
            let default = match (flag.kind, flag.default) {
                (Kind::Repeated, "") => return Some(Value::List(Vec::new())),
                (Kind::Bool, "") => "false",
                (Kind::Integer | Kind::Unsigned | Kind::Duration, "") => "0",
                (_, default) => default,
            };
            Value::parse(flag.kind, default).ok()
        })
    }

    /// Formats a flag's value as Go does.
    pub fn shown(&self, name: &str) -> String {
        match self.value(name) {
            None => String::new(),
            Some(Value::Bool(value)) => value.to_string(),
            Some(Value::Text(text)) => text,
            Some(Value::Integer(number)) => number.to_string(),
            Some(Value::Unsigned(number)) => number.to_string(),
            Some(Value::Duration(duration)) => go::duration(duration),
            Some(Value::List(list)) => format!("[{}]", list.join(",")),
        }
    }

    pub fn flag(&self, name: &str) -> bool {
        matches!(self.value(name), Some(Value::Bool(true)))
    }

    pub fn text(&self, name: &str) -> String {
        match self.value(name) {
            Some(Value::Text(text)) => text,
            _ => String::new(),
        }
    }

    pub fn integer(&self, name: &str) -> i64 {
        match self.value(name) {
            Some(Value::Integer(number)) => number,
            _ => 0,
        }
    }

    pub fn unsigned(&self, name: &str) -> u64 {
        match self.value(name) {
            Some(Value::Unsigned(number)) => number,
            _ => 0,
        }
    }

    pub fn duration(&self, name: &str) -> Duration {
        match self.value(name) {
            Some(Value::Duration(duration)) => duration,
            _ => Duration::ZERO,
        }
    }

    pub fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            Some(Value::List(list)) => list,
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A container's env file keeps the quotes around `ETCDCTL_ENDPOINTS`, and etcdctl accepts
    /// that.
    #[test]
    fn lists_are_read_as_csv() {
        for (text, expected) in [
            ("a:1,b:1", vec!["a:1", "b:1"]),
            ("\"a:1\"", vec!["a:1"]),
            ("\"a:1\",b:1,", vec!["a:1", "b:1", ""]),
            ("\"a,b\"", vec!["a,b"]),
        ] {
            let expected = expected.into_iter().map(str::to_owned).collect();
            assert_eq!(Value::parse(Kind::List, text), Ok(Value::List(expected)), "{text}");
        }
    }
}
