//! The commands that set up a production cluster, and change its limits.

use super::etcdctl::MAINTENANCE;
use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::cluster::limits;
use crate::commands::provision::{client, init, member, renew};

const VALIDITY: Flag =
    flag("valid-days", Kind::Unsigned, "365", "how long the certificates are valid");

pub const INIT: Command = Command::new(
    "init",
    "<directory> --members NAME=HOST,... --archive URL",
    "Writes the configuration, certificates and keys of a secure cluster into a new directory",
)
.group(MAINTENANCE)
.examples(&[(
    "instarctl init prod --members m1=10.0.0.1,m2=10.0.0.2,m3=10.0.0.3 --archive s3://bucket/prod",
    "three members",
)])
.flags(&[
    flag(
        "members",
        Kind::List,
        "",
        "NAME=HOST or NAME=HOST:PORT of each member; peers use the port after the clients', which is 2379",
    ),
    flag("archive", Kind::Text, "", "where to archive all writes: s3://BUCKET/PREFIX or file:///DIRECTORY"),
    VALIDITY,
])
.run(|invocation| Box::pin(init::run(invocation)));

pub const PROVISION: Command =
    Command::new("provision", "<subcommand>", "Adds to a directory that `init` has written")
        .group(MAINTENANCE)
        .children(&[
            Command::new(
                "client",
                "<directory> <name> --prefix PREFIX",
                "Adds a user and its role to the running cluster, and writes its certificate",
            )
            .flags(&[
                flag("prefix", Kind::Text, "", "the keys that the user may read and write"),
                flag("read-only", Kind::Bool, "", "let the user only read them"),
                VALIDITY,
            ])
            .run(|invocation| Box::pin(client::run(invocation))),
            Command::new(
                "member",
                "<directory> <name>=<host>",
                "Writes the folder of a member that joins by itself",
            )
            .flags(&[VALIDITY])
            .run(|invocation| Box::pin(member::run(invocation))),
            Command::new(
                "renew",
                "<directory>",
                "Replaces the certificates of all members and clients, and keeps their keys",
            )
            .flags(&[VALIDITY])
            .run(|invocation| Box::pin(renew::run(invocation))),
        ]);

pub const LIMITS: Command =
    Command::new("limits", "<subcommand>", "Shows and changes the quota and the retention of a running cluster")
        .group(MAINTENANCE)
        .children(&[
            Command::new("show", "", "Prints both, and where each value comes from")
                .run(|invocation| Box::pin(limits::show(invocation))),
            Command::new("set", "[options]", "Sets them for all members, whatever their flags say")
                .flags(&[
                    flag("quota", Kind::Text, "", "a size such as 8GiB, none, or flags to return to the members' flags"),
                    flag(
                        "retention",
                        Kind::Text,
                        "",
                        "the history to keep: a duration such as 90m, a number such as 10000revisions, off, or flags",
                    ),
                ])
                .run(|invocation| Box::pin(limits::set(invocation))),
        ]);
