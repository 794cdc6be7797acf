//! The commands that recover from a mistake or a loss: `history`, `undo` and `archive`.

use super::module::SERVER;
use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::module::local_server::server_program;
use crate::commands::{archive, history, undo};

const RECOVERY: &str = "Recovery commands";

pub const HISTORY: Command = Command::new(
    "history",
    "[options] <prefix>",
    "Lists the recent revisions that changed keys with a prefix",
)
.group(RECOVERY)
.examples(&[
    ("instarctl history /app/", "show the latest changes under /app/"),
    ("instarctl history '' --min-deletes 100", "find large deletes among all keys"),
])
.flags(&[
    flag("limit", Kind::Unsigned, "20", "number of revisions"),
    flag("before-rev", Kind::Integer, "", "only revisions before this one"),
    flag("min-deletes", Kind::Unsigned, "", "only revisions that deleted at least this many keys"),
])
.takes_bytes()
.run(|invocation| Box::pin(history::run(invocation)));

pub const UNDO: Command =
    Command::new("undo", "[options]", "Reverts a revision, or makes a prefix what it once was")
        .group(RECOVERY)
        .examples(&[
            ("instarctl undo --rev 4711", "revert what that revision did"),
            ("instarctl undo --prefix /app/ --to-rev 4700", "make /app/ what it was then"),
            ("instarctl undo --prefix /app/ --from-backup F", "make /app/ what it is in a backup"),
        ])
        .flags(&[
            flag("rev", Kind::Integer, "", "revert this revision, except keys that changed since"),
            flag("to-rev", Kind::Integer, "", "make the keys what they were at this revision"),
            flag("from-backup", Kind::Text, "", "make the keys what they are in this backup file"),
            flag("prefix", Kind::Repeated, "", "only keys with this prefix; may be repeated"),
            flag("yes", Kind::Bool, "", "do not ask for confirmation").short('y'),
            flag("dry-run", Kind::Bool, "", "print the whole plan, and write nothing"),
            flag("max-txn-ops", Kind::Unsigned, "128", "most keys in one transaction"),
        ])
        .takes_bytes()
        .run(|invocation| Box::pin(undo::run(invocation)));

const CLUSTER: Flag = flag(
    "cluster",
    Kind::Text,
    "",
    "only the cluster whose name in `archive status` begins with this",
);
const CREDENTIALS: Flag = flag(
    "instance-credentials",
    Kind::Bool,
    "",
    "get credentials for S3 from the cloud's metadata service, if the AWS_ variables have none",
);
const IDENTITY: Flag =
    flag("identity", Kind::Repeated, "", "file with a private key of age; may be repeated");

pub const ARCHIVE: Command =
    Command::new("archive", "<subcommand>", "Reads the continuous archive; needs no cluster")
        .group(RECOVERY)
        .children(&[
            Command::new(
                "keygen",
                "<file>",
                "Writes a new private key, and prints the public key for --archive-recipient",
            )
            .run(|invocation| Box::pin(async move { archive::keygen(&invocation) })),
            Command::new(
                "status",
                "<url> [options]",
                "Lists the ranges of time and revision that can be restored",
            )
            .flags(&[CLUSTER, CREDENTIALS])
            .run(|invocation| Box::pin(archive::status(invocation))),
            Command::new(
                "export",
                "<url> <file> [options]",
                "Writes a backup file of one point; by default the latest",
            )
            .flags(&[
                flag("to-rev", Kind::Unsigned, "", "the revision to restore"),
                flag(
                    "to-time",
                    Kind::Text,
                    "",
                    "the time to restore, such as '2030-01-31 14:05', RFC 3339 or '10m ago'",
                ),
                IDENTITY,
                CLUSTER,
                CREDENTIALS,
                SERVER,
            ])
            .run(|invocation| {
                Box::pin(async move {
                    let server = server_program(&invocation.text("server"))?;
                    archive::export(&invocation, &server).await
                })
            }),
            Command::new(
                "verify",
                "<url> [options]",
                "Replays the archive in TMPDIR, and compares its digests",
            )
            .flags(&[IDENTITY, CLUSTER, CREDENTIALS, SERVER])
            .run(|invocation| {
                Box::pin(async move {
                    let server = server_program(&invocation.text("server"))?;
                    archive::verify(&invocation, &server).await
                })
            }),
        ]);
