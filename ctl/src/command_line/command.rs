//! `Command`, an entry of a command table, and `Invocation`, which its handler receives.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use super::{Flag, Kind, Value};
use crate::failure::Failure;
use crate::go;

pub type Future = Pin<Box<dyn std::future::Future<Output = Result<(), Failure>>>>;
pub type Run = fn(Invocation) -> Future;

/// A command. The root of a command tree is a program.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    pub name: &'static str,
    /// A prefix of the name that, like its own prefixes, selects this command although another name
    /// has it too. It keeps an abbreviation working that is unique in etcdctl.
    pub abbreviation: Option<&'static str>,
    /// The arguments shown in the usage line.
    pub arguments: &'static str,
    pub about: &'static str,
    /// Example command lines, each with a description.
    pub examples: &'static [(&'static str, &'static str)],
    /// The heading under which the parent's help lists the command.
    pub group: &'static str,
    pub flags: &'static [Flag],
    /// Flags that apply to this command and all its subcommands.
    pub shared: &'static [Flag],
    pub children: &'static [Command],
    /// Whether the arguments are keys and values, which need not be UTF-8.
    pub takes_bytes: bool,
    /// The handler. A command without one only groups subcommands, and prints its help.
    pub run: Option<Run>,
}

impl Command {
    pub const fn new(name: &'static str, arguments: &'static str, about: &'static str) -> Self {
        Self {
            name,
            abbreviation: None,
            arguments,
            about,
            examples: &[],
            group: "",
            flags: &[],
            shared: &[],
            children: &[],
            takes_bytes: false,
            run: None,
        }
    }

    pub const fn abbreviation(mut self, abbreviation: &'static str) -> Self {
        self.abbreviation = Some(abbreviation);
        self
    }

    pub const fn group(mut self, group: &'static str) -> Self {
        self.group = group;
        self
    }

    pub const fn examples(mut self, examples: &'static [(&'static str, &'static str)]) -> Self {
        self.examples = examples;
        self
    }

    pub const fn flags(mut self, flags: &'static [Flag]) -> Self {
        self.flags = flags;
        self
    }

    pub const fn shared(mut self, shared: &'static [Flag]) -> Self {
        self.shared = shared;
        self
    }

    pub const fn children(mut self, children: &'static [Command]) -> Self {
        self.children = children;
        self
    }

    pub const fn takes_bytes(mut self) -> Self {
        self.takes_bytes = true;
        self
    }

    pub const fn run(mut self, run: Run) -> Self {
        self.run = Some(run);
        self
    }

    /// Finds a subcommand by name or by unique prefix.
    pub fn find(&self, word: &str) -> Option<&Command> {
        let is_short = |short: &str| !word.is_empty() && short.starts_with(word);
        let is_named = |it: &&Command| it.name == word || it.abbreviation.is_some_and(is_short);
        let exact = self.children.iter().find(is_named);
        exact.or_else(|| {
            let mut candidates = self.children.iter().filter(|child| child.name.starts_with(word));
            match (candidates.next(), candidates.next()) {
                (Some(only), None) if !word.is_empty() => Some(only),
                _ => None,
            }
        })
    }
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
                (Kind::Size | Kind::SignedSize | Kind::SignedDuration, "") => "0",
                (_, default) => default,
            };
            Value::parse(flag.kind, default).ok()
        })
    }

    pub fn unset(&mut self, name: &str) {
        self.given.remove(name);
    }

    /// The flags that are set, each as `--name` or `--name=value`.
    pub fn given_flags(&self) -> Vec<String> {
        let words = self.given.iter().flat_map(|(name, value)| match value {
            Value::Bool(true) => vec![format!("--{name}")],
            Value::List(list) => list.iter().map(|text| format!("--{name}={text}")).collect(),
            _ => vec![format!("--{name}={}", self.shown(name))],
        });
        words.collect()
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
