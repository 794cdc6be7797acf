//! Command-line parsing compatible with etcd's programs (cobra and pflag): a tree of commands,
//! flags in any position, and unique prefixes of command names.
//!
//! `command` and `flags` define the tree, `parse` turns arguments into an `Invocation`, and `bytes`
//! handles arguments that are not UTF-8. `help`, `man_page`, `markdown` and `complete` generate
//! documentation and shell completions from the same tree. This module does not know what any
//! command does.

pub mod bytes;
mod command;
mod complete;
mod flags;
mod help;
mod man_page;
#[cfg(test)]
mod markdown;
mod parse;

pub use command::{Command, Invocation};
pub use complete::completions;
pub use flags::{Flag, Kind, Value, flag};
pub use help::{flag_table, help, usage};
pub use man_page::man_page;
#[cfg(test)]
pub use markdown::reference;
pub use parse::{Parsed, parse};
