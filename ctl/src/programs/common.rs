//! The commands and flags that all three programs have.

use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::shell::{completion, help, version};

pub const UTILITY: &str = "Utility commands";

pub const WRITE_OUT: Flag = flag(
    "write-out",
    Kind::Text,
    "simple",
    "output format: simple, fields, json, protobuf or table",
)
.short('w');

pub const VERSION: Command = Command::new("version", "", "Prints the version")
    .group(UTILITY)
    .run(|invocation| Box::pin(version::run(invocation)));

pub const COMPLETION: Command = Command::new(
    "completion",
    "[bash|zsh|fish|powershell]",
    "Prints the completion script for a shell",
)
.group(UTILITY)
.run(|invocation| Box::pin(completion::run(invocation)));

pub const HELP: Command = Command::new("help", "[command]", "Prints help for a command")
    .group(UTILITY)
    .flags(&[flag("man", Kind::Bool, "", "print a man page of all commands")])
    .run(|invocation| Box::pin(help::run(invocation)));

pub const CLUSTER: Flag = flag(
    "cluster",
    Kind::Text,
    "",
    "only the history whose name or ID in `archive status` begins with this",
);

pub const CREDENTIALS: Flag = flag(
    "instance-credentials",
    Kind::Bool,
    "",
    "get credentials for S3 from the cloud's metadata service, if the AWS_ variables have none",
);

pub const SERVER: Flag = flag(
    "server",
    Kind::Text,
    "",
    "path of the instar binary; by default next to this binary, or in PATH",
);
