//! Parses command-line arguments into a command and its flags.

use std::collections::BTreeMap;

use super::flags::ValueError;
use super::{Command, Flag, Invocation, Kind, Value};
use crate::go;

/// The result of parsing a command line.
#[derive(Debug)]
pub enum Parsed {
    Run(Invocation),
    /// Print help for the command at this path.
    Help(Vec<&'static Command>),
}

/// An invalid command line.
#[derive(Debug)]
pub struct UsageError {
    pub message: String,
    /// The command whose usage to print. If `None`, the error refers to the root's `--help`.
    pub usage: Option<Vec<&'static Command>>,
}

/// An invalid flag. The messages are pflag's.
#[derive(Debug, thiserror::Error)]
enum FlagError {
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    #[error("unknown flag: --{0}")]
    Unknown(String),
    #[error("unknown shorthand flag: '{0}' in -{1}")]
    UnknownShorthand(char, String),
    #[error("flag needs an argument: --{0}")]
    MissingValue(String),
    #[error("flag needs an argument: '{0}' in -{1}")]
    MissingShorthandValue(char, String),
    #[error("invalid argument {quoted} for \"{short}--{name}\" flag: {why}")]
    InvalidValue { quoted: String, short: String, name: &'static str, why: ValueError },
}

/// The maximum edit distance at which a command is suggested.
const SUGGESTION_DISTANCE_MAX: usize = 2;

/// Parses the arguments after the program name.
pub fn parse(root: &'static Command, args: &[String]) -> Result<Parsed, UsageError> {
    let (path, rest) = find(root, args);
    // The root takes no arguments, so any that remains is an unknown command.
    if path.len() == 1
        && let Some(at) = first_positional(&rest, &flags_of(&path))
    {
        return Err(unknown_command(root, &rest[at]));
    }
    let command = *path.last().unwrap_or(&root);
    let flags = flags_of(&path);
    let usage_error =
        |error: FlagError| UsageError { message: error.to_string(), usage: Some(path.clone()) };
    let mut invocation = Invocation {
        root,
        command,
        path: path.iter().map(|command| command.name).collect(),
        arguments: Vec::new(),
        dash: None,
        flags,
        given: BTreeMap::new(),
    };
    let wants_help = parse_flags(&mut invocation, &rest).map_err(usage_error)?;
    // As in cobra, a program may offer its `version` command as a flag too.
    if !wants_help && path.len() == 1 && invocation.flag("version") {
        return parse(root, &["version".to_owned()]);
    }
    if wants_help || command.run.is_none() {
        return Ok(Parsed::Help(path));
    }
    Ok(Parsed::Run(invocation))
}

/// Descends the tree while arguments name subcommands. Returns the path and the remaining
/// arguments.
fn find(root: &'static Command, args: &[String]) -> (Vec<&'static Command>, Vec<String>) {
    let mut path = vec![root];
    let mut rest = args.to_vec();
    loop {
        let command = path[path.len() - 1];
        let Some(at) = first_positional(&rest, &flags_of(&path)) else { break };
        let Some(child) = command.find(&rest[at]) else { break };
        path.push(child);
        rest.remove(at);
    }
    (path, rest)
}

/// Finds the first argument that is neither a flag nor a flag's value.
fn first_positional(args: &[String], flags: &[&'static Flag]) -> Option<usize> {
    let mut at = 0;
    while at < args.len() {
        let arg = args[at].as_str();
        let takes_next = match arg.strip_prefix("--") {
            Some("") => return None,
            Some(name) => {
                let known = flags.iter().find(|flag| flag.name == name);
                !name.contains('=') && known.is_none_or(|flag| flag.kind != Kind::Bool)
            }
            None if arg.len() == 2 && arg.starts_with('-') => {
                let known = flags.iter().find(|flag| flag.short == arg.chars().nth(1));
                known.is_none_or(|flag| flag.kind != Kind::Bool) && arg != "-h"
            }
            None if arg.is_empty() || arg.starts_with('-') => false,
            None => return Some(at),
        };
        at += 1 + usize::from(takes_next && arg != "--help");
    }
    None
}

fn flags_of(path: &[&'static Command]) -> Vec<&'static Flag> {
    let own = path.last().into_iter().flat_map(|command| command.flags);
    own.chain(path.iter().rev().flat_map(|command| command.shared)).collect()
}

/// Separates flags from positional arguments. Returns whether help was requested.
fn parse_flags(invocation: &mut Invocation, args: &[String]) -> Result<bool, FlagError> {
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        if arg == "--" {
            invocation.dash = Some(invocation.arguments.len());
            invocation.arguments.extend(args.cloned());
            return Ok(false);
        }
        let help = match arg.strip_prefix("--") {
            Some(long) => parse_long(invocation, arg, long, &mut args)?,
            None if arg.len() > 1 && arg.starts_with('-') => {
                parse_short(invocation, arg, &mut args)?
            }
            None => {
                invocation.arguments.push(arg.clone());
                false
            }
        };
        if help {
            return Ok(true);
        }
    }
    Ok(false)
}

fn parse_long<'a>(
    invocation: &mut Invocation,
    arg: &str,
    long: &str,
    args: &mut impl Iterator<Item = &'a String>,
) -> Result<bool, FlagError> {
    if long.starts_with(['-', '=']) {
        return Err(FlagError::Syntax(arg.to_owned()));
    }
    let (name, value) = match long.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (long, None),
    };
    let Some(flag) = invocation.flags.iter().copied().find(|flag| flag.name == name) else {
        return match name {
            "help" => Ok(true),
            name => Err(FlagError::Unknown(name.to_owned())),
        };
    };
    let value = match (value, flag.kind) {
        (Some(value), _) => value,
        (None, Kind::Bool) => "true",
        (None, _) => args.next().ok_or_else(|| FlagError::MissingValue(name.to_owned()))?,
    };
    assign(invocation, flag, value)?;
    Ok(false)
}

/// Parses shorthand flags: `-i`, `-wjson`, `-w json`, `-w=json`.
fn parse_short<'a>(
    invocation: &mut Invocation,
    arg: &str,
    args: &mut impl Iterator<Item = &'a String>,
) -> Result<bool, FlagError> {
    let mut letters = &arg[1..];
    while let Some(letter) = letters.chars().next() {
        let rest = &letters[letter.len_utf8()..];
        let Some(flag) = invocation.flags.iter().copied().find(|flag| flag.short == Some(letter))
        else {
            return match letter {
                'h' => Ok(true),
                // Without the letters that follow, which may be a password, as in `-psecret`.
                letter => Err(FlagError::UnknownShorthand(letter, letter.to_string())),
            };
        };
        if let Some(value) = rest.strip_prefix('=').filter(|value| !value.is_empty()) {
            assign(invocation, flag, value)?;
            return Ok(false);
        }
        if flag.kind == Kind::Bool {
            assign(invocation, flag, "true")?;
            letters = rest;
            continue;
        }
        let value = match rest {
            "" => args
                .next()
                .ok_or_else(|| FlagError::MissingShorthandValue(letter, letters.to_owned()))?,
            rest => rest,
        };
        assign(invocation, flag, value)?;
        return Ok(false);
    }
    Ok(false)
}

fn assign(invocation: &mut Invocation, flag: &'static Flag, text: &str) -> Result<(), FlagError> {
    let value = Value::parse(flag.kind, text).map_err(|why| {
        let short = flag.short.map(|short| format!("-{short}, ")).unwrap_or_default();
        let quoted = go::quote(text.as_bytes());
        FlagError::InvalidValue { quoted, short, name: flag.name, why }
    })?;
    invocation.set(flag.name, value);
    Ok(())
}

fn unknown_command(root: &'static Command, arg: &str) -> UsageError {
    let mut message =
        format!("unknown command {} for \"{}\"", go::quote(arg.as_bytes()), root.name);
    let suggestions: Vec<&str> = root
        .children
        .iter()
        .map(|child| child.name)
        .filter(|name| {
            strsim::levenshtein(&arg.to_lowercase(), &name.to_lowercase())
                <= SUGGESTION_DISTANCE_MAX
                || name.starts_with(&arg.to_lowercase())
        })
        .collect();
    if !suggestions.is_empty() {
        let lines: String = suggestions.iter().map(|name| format!("\t{name}\n")).collect();
        message += &format!("\n\nDid you mean this?\n{lines}");
    }
    UsageError { message, usage: None }
}
