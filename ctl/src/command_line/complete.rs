//! Shell completions, generated from the command tree.

use clap_complete::Shell;

use super::{Command, Flag, Kind};

/// Returns the completion script, or `None` for an unknown shell.
pub fn completions(root: &'static Command, shell: &str) -> Option<Vec<u8>> {
    let shell = match shell {
        "bash" => Shell::Bash,
        "zsh" => Shell::Zsh,
        "fish" => Shell::Fish,
        "powershell" => Shell::PowerShell,
        _ => return None,
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut to_clap(root), root.name, &mut script);
    Some(script)
}

/// Converts the command tree to clap's representation.
fn to_clap(command: &'static Command) -> clap::Command {
    // The tree has its own `help`. clap would add a second one if its `help` feature is enabled.
    let mut converted = clap::Command::new(command.name)
        .about(command.about)
        .disable_help_subcommand(true)
        .disable_help_flag(true);
    for flag in command.flags {
        converted = converted.arg(argument(flag));
    }
    for flag in command.shared {
        converted = converted.arg(argument(flag).global(true));
    }
    converted.subcommands(command.children.iter().map(to_clap))
}

fn argument(flag: &'static Flag) -> clap::Arg {
    let argument = clap::Arg::new(flag.name).long(flag.name).help(flag.about);
    let argument = match flag.short {
        Some(short) => argument.short(short),
        None => argument,
    };
    match (flag.kind, flag.name) {
        (Kind::Bool, _) => argument.action(clap::ArgAction::SetTrue),
        (_, "write-out") => {
            argument.value_parser(["fields", "json", "protobuf", "simple", "table"])
        }
        (_, "order") => argument.value_parser(["ASCEND", "DESCEND"]),
        (_, "sort-by") => argument.value_parser(["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"]),
        (_, "consistency") => argument.value_parser(["l", "s"]),
        _ => argument,
    }
}
