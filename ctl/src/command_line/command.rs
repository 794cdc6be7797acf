//! `Command` and `Flag`: the entries of a command table.

use std::pin::Pin;

use super::Invocation;
use crate::failure::Failure;

pub type Future = Pin<Box<dyn std::future::Future<Output = Result<(), Failure>>>>;
pub type Run = fn(Invocation) -> Future;

/// A command. The root of a command tree is a program.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    pub name: &'static str,
    /// A prefix of the name that selects this command although another name has it too. It keeps
    /// an abbreviation working that was unique in an earlier release.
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
        let is_named = |child: &&Command| child.name == word || child.abbreviation == Some(word);
        let exact = self.children.iter().find(is_named);
        exact.or_else(|| {
            let mut candidates = self.children.iter().filter(|child| child.name.starts_with(word));
            candidates.next().filter(|_| candidates.next().is_none() && !word.is_empty())
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Bool,
    Text,
    Integer,
    Unsigned,
    Duration,
    /// Comma-separated. Repeating the flag appends to the list.
    List,
    /// A list with one element for each use of the flag, which may contain commas.
    Repeated,
}

#[derive(Clone, Copy, Debug)]
pub struct Flag {
    pub name: &'static str,
    pub short: Option<char>,
    pub kind: Kind,
    pub default: &'static str,
    pub about: &'static str,
}

/// Defines a flag. `default` must be empty or parse as a `Value` of that kind.
pub const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    about: &'static str,
) -> Flag {
    Flag { name, short: None, kind, default, about }
}

impl Flag {
    pub const fn short(mut self, short: char) -> Self {
        self.short = Some(short);
        self
    }
}
