//! etcdutl's commands, which work on files without a server.

use super::common::{CLUSTER, COMPLETION, CREDENTIALS, HELP, SERVER, VERSION, WRITE_OUT};
use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::offline::{data_directory, hashkv};
use crate::commands::snapshot::{restore, status};

pub static ROOT: Command =
    Command::new("etcdutl", "", "Administers etcd's files without a running server.")
        .shared(&[
            flag(
                "timeout",
                Kind::Duration,
                "10s",
                "how long to wait for a data directory that is in use; 0 to wait indefinitely",
            ),
            WRITE_OUT,
        ])
        .children(&[
            COMPLETION.group(""),
            DEFRAG,
            HASHKV,
            HELP.group(""),
            MIGRATE,
            SNAPSHOT,
            VERSION.group(""),
        ]);

const SNAPSHOT: Command =
    Command::new("snapshot", "<subcommand>", "Inspects and restores snapshots")
        .children(&[SNAPSHOT_RESTORE, SNAPSHOT_STATUS]);

pub const INITIAL_CLUSTER: Flag = flag(
    "initial-cluster",
    Kind::Text,
    "default=http://localhost:2380",
    "members of the new cluster, as comma-separated name=URL pairs",
);
pub const INITIAL_CLUSTER_TOKEN: Flag = flag(
    "initial-cluster-token",
    Kind::Text,
    "etcd-cluster",
    "token that distinguishes clusters with the same URLs",
);

/// Instar only. With etcd, a restored backup is inaccessible without the root password.
pub const DROP_AUTH: Flag = flag(
    "drop-auth",
    Kind::Bool,
    "",
    "drop users and roles, for example if the root password is lost; every client can then read \
     and write",
);

pub const IDENTITY: Flag =
    flag("identity", Kind::Repeated, "", "file with a private key of age; may be repeated");

/// The defaults match the server's: a single-member cluster on localhost.
pub const SNAPSHOT_RESTORE: Command = Command::new(
    "restore",
    "<filename or archive URL> --data-dir {output dir} [options]",
    "Restores a snapshot into the data directory of one member of a new cluster",
)
.flags(&[
    flag("data-dir", Kind::Text, "", "data directory to create; {name}.etcd by default"),
    flag(
        "config-file",
        Kind::Text,
        "",
        "take the name, the data directory and the cluster from this member's configuration file",
    ),
    flag("to-rev", Kind::Unsigned, "", "from an archive: the revision to restore"),
    flag("to-time", Kind::Text, "", "from an archive: the time to restore"),
    CLUSTER,
    CREDENTIALS,
    SERVER,
    flag("wal-dir", Kind::Text, "", "no effect: pass --wal-dir to the server instead"),
    INITIAL_CLUSTER,
    INITIAL_CLUSTER_TOKEN,
    flag(
        "initial-advertise-peer-urls",
        Kind::Text,
        "http://localhost:2380",
        "this member's peer URLs",
    ),
    flag("name", Kind::Text, "default", "this member's name"),
    flag(
        "skip-hash-check",
        Kind::Bool,
        "",
        "skip the hash check; required for a file copied from a data directory",
    ),
    flag(
        "initial-memory-map-size",
        Kind::Size,
        "10737418240",
        "no effect: the database is not memory-mapped",
    ),
    DROP_AUTH,
    flag(
        "extra-buckets",
        Kind::Text,
        "",
        "which modules and state machines to restore: current (all, unless stale), modules or \
         all (even if stale), or none; required if they are stale",
    ),
    flag(
        "bump-revision",
        Kind::Unsigned,
        "",
        "amount to add to the latest revision and the log index, instead of skipping all that the \
         old cluster can have used; 0 makes an exact copy",
    ),
    flag(
        "bump-time",
        Kind::Duration,
        "",
        "time that counts as passed for the timers and deadlines of modules",
    ),
    IDENTITY,
    flag(
        "mark-compacted",
        Kind::Bool,
        "",
        "compact at the latest revision; required with --bump-revision",
    ),
])
.run(|invocation| Box::pin(restore::run(invocation)));

pub const SNAPSHOT_STATUS: Command = Command::new(
    "status",
    "<filename>",
    "Verifies a snapshot, and prints its hash, revision, key count, size and version",
)
.flags(&[
    IDENTITY,
    flag(
        "list-extra-buckets",
        Kind::Bool,
        "",
        "instead, list the snapshot's Instar data: modules, state machines and their tables",
    ),
])
.run(|invocation| Box::pin(status::run(invocation)));

pub const DATA_DIR: Flag = flag("data-dir", Kind::Text, "", "data directory of a stopped member");

const DEFRAG: Command =
    Command::new("defrag", "", "Defragments a data directory to reclaim disk space")
        .flags(&[DATA_DIR])
        .run(|invocation| Box::pin(data_directory::defragment(invocation)));

const MIGRATE: Command = Command::new(
    "migrate",
    "",
    "Migrates a data directory to another etcd storage version; Instar supports only 3.7",
)
.flags(&[
    DATA_DIR,
    flag("target-version", Kind::Text, "", "target version as X.Y, 3.5 or later"),
    flag("force", Kind::Bool, "", "no effect: nothing is overwritten"),
])
.run(|invocation| Box::pin(data_directory::migrate(invocation)));

const REVISION: Flag = flag("rev", Kind::Integer, "", "hash up to this revision; the latest if 0");

pub const HASHKV: Command =
    Command::new("hashkv", "<filename>", "Prints the hash of a file's key-value history")
        .flags(&[REVISION])
        .run(|invocation| Box::pin(hashkv::run(invocation)));
