//! The commands that recover from a mistake or a loss: `history`, `undo` and `archive`.

use super::common::{CLUSTER, CREDENTIALS, SERVER};
use super::etcdutl::IDENTITY;
use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::support::bulk;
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
    ("instarctl history /app/ --from-archive URL --before-time 14:05", "look before a compaction"),
])
.flags(&[
    flag("limit", Kind::Unsigned, "20", "number of revisions"),
    flag("before-rev", Kind::Integer, "", "only revisions before this one"),
    flag("before-time", Kind::Text, "", "only revisions up to this time"),
    flag("min-deletes", Kind::Unsigned, "", "only revisions that deleted at least this many keys"),
    FROM_ARCHIVE,
    IDENTITY,
    CLUSTER,
    CREDENTIALS,
    SERVER,
])
.takes_bytes()
.run(|invocation| Box::pin(history::run(invocation)));

pub const UNDO: Command =
    Command::new("undo", "[options]", "Reverts a revision, or makes a prefix what it once was")
        .group(RECOVERY)
        .examples(&[
            ("instarctl undo --rev 4711", "revert what that revision did"),
            ("instarctl undo --prefix /app/ --to-time '10m ago'", "make /app/ what it was then"),
            ("instarctl undo --rev 4711 --from-archive URL", "revert a compacted revision"),
            ("instarctl undo --prefix /app/ --from-backup F", "make /app/ what it is in a backup"),
        ])
        .flags(&[
            flag("rev", Kind::Integer, "", "revert this revision"),
            flag("to-rev", Kind::Integer, "", "make the keys what they were at this revision"),
            flag("to-time", Kind::Text, "", "make the keys what they were at this time"),
            flag("from-backup", Kind::Text, "", "make the keys what they are in this backup file"),
            flag("prefix", Kind::Repeated, "", "only keys with this prefix; may be repeated"),
            flag("only-key", Kind::Repeated, "", "only this key; may be repeated"),
            flag("only-missing", Kind::Bool, "", "only restore keys that do not exist now"),
            flag(
                "drop-lost-leases",
                Kind::Bool,
                "",
                "restore keys whose lease is gone without one",
            ),
            flag(
                "skip-conflicts",
                Kind::Bool,
                "",
                "skip keys that have changed since, or whose lease is gone",
            ),
            bulk::YES,
            bulk::DRY_RUN,
            bulk::ATOMIC,
            bulk::MAX_TXN_OPS,
            flag("skip-hash-check", Kind::Bool, "", "accept a backup file without a hash"),
            FROM_ARCHIVE,
            IDENTITY,
            CLUSTER,
            CREDENTIALS,
            SERVER,
        ])
        .takes_bytes()
        .run(|invocation| Box::pin(undo::run(invocation)));

const FROM_ARCHIVE: Flag =
    flag("from-archive", Kind::Text, "", "read the past from the archive at this URL");

const KEYGEN: Command = Command::new(
    "keygen",
    "<file>",
    "Writes a new private key, and prints the public key for --archive-recipient",
)
.run(|invocation| Box::pin(archive::keygen::run(invocation)));

const STATUS: Command = Command::new(
    "status",
    "<url> [options]",
    "Lists the histories, and the ranges of time and revision that can be restored",
)
.flags(&[CLUSTER, CREDENTIALS])
.run(|invocation| Box::pin(archive::status::run(invocation)));

const EXPORT: Command = Command::new(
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
.run(|invocation| Box::pin(archive::export::run(invocation)));

const VERIFY: Command = Command::new(
    "verify",
    "<url> [options]",
    "Replays the archive in TMPDIR, and compares its digests",
)
.flags(&[
    flag("from-rev", Kind::Unsigned, "", "only what the points from this revision on need"),
    flag("from-time", Kind::Text, "", "only what the points from this time on need"),
    flag("to-rev", Kind::Unsigned, "", "only what the points up to this revision need"),
    flag("to-time", Kind::Text, "", "only what the points up to this time need"),
    IDENTITY,
    CLUSTER,
    CREDENTIALS,
    SERVER,
])
.run(|invocation| Box::pin(archive::verify::run(invocation)));

const CHECK: Command = Command::new(
    "check",
    "[url] [options]",
    "Writes to the running cluster, and exports that write from its archive in TMPDIR",
)
.flags(&[IDENTITY, CREDENTIALS, SERVER])
.run(|invocation| Box::pin(archive::live::check(invocation)));

const BASE: Command = Command::new("base", "", "Makes a running member upload a base snapshot now")
    .run(|invocation| Box::pin(archive::live::base(invocation)));

pub const ARCHIVE: Command =
    Command::new("archive", "<subcommand>", "Checks and reads the continuous archive")
        .group(RECOVERY)
        .children(&[KEYGEN, STATUS, EXPORT, VERIFY, CHECK, BASE]);
