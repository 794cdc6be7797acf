//! etcdctl's commands.

use super::common::{COMPLETION, HELP, UTILITY, VERSION, WRITE_OUT};
use super::etcdutl;
use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::auth::{enable, role, user};
use crate::commands::cluster::{alarm, defrag, downgrade, endpoint, member, move_leader};
use crate::commands::concurrency::{elect, lock};
use crate::commands::kv::definitions::{CONSISTENCY, DEL, GET, KV, PUT};
use crate::commands::kv::{compaction, make_mirror, txn, watch};
use crate::commands::shell::options;
use crate::commands::{check, lease, snapshot};

pub const MAINTENANCE: &str = "Cluster maintenance commands";
pub const CONCURRENCY: &str = "Concurrency commands";
pub const AUTHENTICATION: &str = "Authentication commands";

pub static ROOT: Command = Command::new("etcdctl", "", "Command-line client for etcd clusters.")
    .shared(&GLOBAL)
    .children(&const { commands(DEL, DEFRAG) });

pub static GLOBAL: [Flag; 21] = [
    flag("endpoints", Kind::List, "127.0.0.1:2379", "gRPC endpoints, separated by commas"),
    flag("debug", Kind::Bool, "", "enable client-side debug logging"),
    WRITE_OUT,
    flag("hex", Kind::Bool, "", "print byte strings in hexadecimal"),
    flag("dial-timeout", Kind::SignedDuration, "2s", "timeout for connecting"),
    flag("command-timeout", Kind::SignedDuration, "5s", "timeout for short-running commands"),
    flag("keepalive-time", Kind::SignedDuration, "2s", "interval between keepalive pings"),
    flag("keepalive-timeout", Kind::SignedDuration, "6s", "timeout for a keepalive ping"),
    flag("max-request-bytes", Kind::SignedSize, "", "maximum request size (2 MiB if 0)"),
    flag("max-recv-bytes", Kind::SignedSize, "", "maximum response size (2 GiB if 0)"),
    flag(
        "insecure-transport",
        Kind::Bool,
        "true",
        "connect without TLS to endpoints that have no scheme",
    ),
    flag("insecure-discovery", Kind::Bool, "true", "accept non-TLS endpoints from DNS discovery"),
    flag(
        "insecure-skip-tls-verify",
        Kind::Bool,
        "",
        "do not verify the server's certificate (for tests only)",
    ),
    flag("cert", Kind::Text, "", "client TLS certificate file"),
    flag("key", Kind::Text, "", "client TLS private key file"),
    flag("cacert", Kind::Text, "", "CA bundle for verifying server certificates"),
    flag("auth-jwt-token", Kind::Text, "", "JWT to authenticate with, instead of --user"),
    flag(
        "user",
        Kind::Text,
        "",
        "name[:password] to authenticate with; prompts if the password is missing",
    ),
    flag("password", Kind::Text, "", "password, if --user does not include it"),
    flag(
        "discovery-srv",
        Kind::Text,
        "",
        "domain to query for SRV records that list the endpoints",
    )
    .short('d'),
    flag("discovery-srv-name", Kind::Text, "", "service name for DNS discovery"),
];

/// The number of top-level commands.
pub const COMMANDS: usize = 25;

/// All top-level commands. `del` and `defrag` differ between etcdctl and instarctl.
pub const fn commands(del: Command, defrag: Command) -> [Command; COMMANDS] {
    [
        GET,
        PUT,
        del,
        TXN,
        COMPACTION,
        ALARM,
        defrag,
        ENDPOINT,
        MOVE_LEADER,
        watch::WATCH.group(KV),
        VERSION,
        LEASE,
        MEMBER,
        SNAPSHOT,
        MAKE_MIRROR,
        LOCK,
        ELECT,
        AUTH,
        USER,
        ROLE,
        CHECK,
        COMPLETION,
        DOWNGRADE,
        OPTIONS,
        HELP,
    ]
}

const TXN: Command = Command::new(
    "txn",
    "[options]",
    "Reads comparisons and requests from stdin, and runs them as one transaction",
)
.abbreviation("t")
.group(KV)
.flags(&[flag("interactive", Kind::Bool, "", "prompt for each part of the transaction").short('i')])
.run(|invocation| Box::pin(txn::run(invocation)));

const COMPACTION: Command =
    Command::new("compaction", "[options] <revision>", "Discards the history before a revision")
        .group(KV)
        .flags(&[
            flag("physical", Kind::Bool, "", "wait until the old revisions are physically removed"),
            flag(
                "keep",
                Kind::Duration,
                "",
                "instead of a revision: keep the history of this time; 0s keeps none",
            ),
        ])
        .run(|invocation| Box::pin(compaction::run(invocation)));

const LEASE: Command = Command::new(
    "lease",
    "<subcommand>",
    "Manages leases, whose keys are deleted when they expire",
)
.group(KV)
.children(&[
    Command::new("grant", "<ttl>", "Grants a lease with a TTL in seconds")
        .run(|invocation| Box::pin(lease::grant(invocation))),
    Command::new("revoke", "<leaseID>", "Revokes a lease and deletes its keys")
        .run(|invocation| Box::pin(lease::revoke(invocation))),
    Command::new("timetolive", "<leaseID> [options]", "Prints a lease's remaining TTL")
        .flags(&[flag("keys", Kind::Bool, "", "list the attached keys")])
        .run(|invocation| Box::pin(lease::time_to_live(invocation))),
    Command::new("list", "", "Lists the leases")
        .run(|invocation| Box::pin(lease::list(invocation))),
    Command::new("keep-alive", "[options] <leaseID>", "Renews a lease until interrupted")
        .flags(&[flag("once", Kind::Bool, "", "renew once and exit")])
        .run(|invocation| Box::pin(lease::keep_alive(invocation))),
]);

const ALARM: Command = Command::new("alarm", "<subcommand>", "Lists and disarms alarms")
    .group(MAINTENANCE)
    .children(&[
        Command::new("disarm", "", "Disarms all alarms")
            .run(|invocation| Box::pin(alarm::disarm(invocation))),
        Command::new("list", "", "Lists the alarms")
            .run(|invocation| Box::pin(alarm::list(invocation))),
    ]);

const CLUSTER: Flag = flag("cluster", Kind::Bool, "", "use the endpoints of all cluster members");

pub const DEFRAG: Command = Command::new("defrag", "", "Defragments members to reclaim disk space")
    .group(MAINTENANCE)
    .shared(&[CLUSTER])
    .run(|invocation| Box::pin(defrag::run(invocation)));

const ENDPOINT: Command =
    Command::new("endpoint", "<subcommand>", "Inspects the members at the endpoints")
        .group(MAINTENANCE)
        .shared(&[CLUSTER])
        .children(&[
            Command::new("health", "", "Checks the health of each endpoint")
                .run(|invocation| Box::pin(endpoint::health(invocation))),
            Command::new(
                "status",
                "",
                "Prints the version, sizes, leader and Raft state of each endpoint",
            )
            .run(|invocation| Box::pin(endpoint::status(invocation))),
            Command::new("hashkv", "", "Prints the hash of each endpoint's key-value history")
                .flags(&[flag(
                    "rev",
                    Kind::Integer,
                    "",
                    "hash up to this revision; the latest if 0",
                )])
                .run(|invocation| Box::pin(endpoint::hash_kv(invocation))),
        ]);

const MOVE_LEADER: Command =
    Command::new("move-leader", "<transferee-member-id>", "Transfers leadership to another member")
        .group(MAINTENANCE)
        .run(|invocation| Box::pin(move_leader::run(invocation)));

const PEER_URLS: Flag =
    flag("peer-urls", Kind::Text, "", "the member's peer URLs, separated by commas");

const MEMBER: Command = Command::new("member", "<subcommand>", "Manages cluster membership")
    .group(MAINTENANCE)
    .children(&[
        Command::new("add", "<memberName> [options]", "Adds a member")
            .flags(&[
                PEER_URLS,
                flag("learner", Kind::Bool, "", "add it as a non-voting learner"),
                flag(
                    "replica",
                    Kind::Bool,
                    "",
                    "add it as a replica, which serves clients but never votes",
                ),
            ])
            .run(|invocation| Box::pin(member::add(invocation))),
        Command::new("remove", "<memberID>", "Removes a member")
            .run(|invocation| Box::pin(member::remove(invocation))),
        Command::new("update", "<memberID> [options]", "Updates a member's peer URLs")
            .flags(&[PEER_URLS])
            .run(|invocation| Box::pin(member::update(invocation))),
        Command::new(
            "list",
            "",
            "Lists each member's ID, status, name, peer and client URLs, and learner flag",
        )
        .flags(&[CONSISTENCY])
        .run(|invocation| Box::pin(member::list(invocation))),
        Command::new("promote", "<memberID>", "Promotes a learner to a voting member")
            .run(|invocation| Box::pin(member::promote(invocation))),
    ]);

/// etcd 3.6 left `restore` and `status` to etcdutl, but Bitnami and kubespray restore with etcdctl.
const SNAPSHOT: Command =
    Command::new("snapshot", "<subcommand>", "Saves, inspects and restores snapshots")
        .group(MAINTENANCE)
        .children(&[etcdutl::SNAPSHOT_RESTORE, SNAPSHOT_SAVE, etcdutl::SNAPSHOT_STATUS]);

const SNAPSHOT_SAVE: Command =
    Command::new("save", "<filename>", "Saves a server's state as an etcd database file")
        .flags(&[flag(
            "recipient",
            Kind::Repeated,
            "",
            "encrypt the file to these public keys of age, as in --archive-recipient",
        )])
        .run(|invocation| Box::pin(snapshot::save::run(invocation)));

const DOWNGRADE: Command =
    Command::new("downgrade", "<TARGET_VERSION>", "Manages cluster downgrades")
        .group(MAINTENANCE)
        .children(&[
            Command::new("validate", "<TARGET_VERSION>", "Checks whether a downgrade is possible")
                .run(|invocation| Box::pin(downgrade::validate(invocation))),
            Command::new("enable", "<TARGET_VERSION>", "Starts a downgrade")
                .run(|invocation| Box::pin(downgrade::enable(invocation))),
            Command::new("cancel", "", "Cancels a downgrade in progress")
                .run(|invocation| Box::pin(downgrade::cancel(invocation))),
        ]);

/// The flags for a second cluster.
pub const DESTINATION: [Flag; 6] = [
    flag("dest-cert", Kind::Text, "", "client TLS certificate file for the destination"),
    flag("dest-key", Kind::Text, "", "client TLS private key file for the destination"),
    flag("dest-cacert", Kind::Text, "", "CA bundle for verifying the destination's certificates"),
    flag("dest-insecure-transport", Kind::Bool, "true", "connect to the destination without TLS"),
    flag("dest-user", Kind::Text, "", "name[:password] at the destination"),
    flag("dest-password", Kind::Text, "", "password, if --dest-user does not include it"),
];

const MAKE_MIRROR: Command = Command::new(
    "make-mirror",
    "[options] <destination>",
    "Copies keys to another cluster, then keeps copying their changes",
)
.group(UTILITY)
.flags(&[
    flag("prefix", Kind::Text, "", "mirror only keys with this prefix"),
    flag(
        "rev",
        Kind::Integer,
        "",
        "mirror changes from this revision on, without copying existing keys",
    ),
    flag(
        "max-txn-ops",
        Kind::Unsigned,
        "128",
        "maximum number of operations per transaction at the destination",
    ),
    flag("dest-prefix", Kind::Text, "", "prefix that replaces --prefix at the destination"),
    flag("no-dest-prefix", Kind::Bool, "", "strip the prefix at the destination"),
    flag("prune", Kind::Bool, "", "first delete the destination's keys that the source lacks"),
    flag("keep-extra", Kind::Bool, "", "keep the destination's keys that the source lacks"),
    DESTINATION[0],
    DESTINATION[1],
    DESTINATION[2],
    DESTINATION[3],
    DESTINATION[4],
    DESTINATION[5],
])
.run(|invocation| Box::pin(make_mirror::run(invocation)));

const LOCK: Command = Command::new(
    "lock",
    "<lockname> [exec-command arg1 arg2 ...]",
    "Acquires a lock, and holds it while a command runs or until interrupted",
)
.group(CONCURRENCY)
.flags(&[
    flag(
        "ttl",
        Kind::Integer,
        "10",
        "session TTL in seconds, after which a disconnected holder loses the lock",
    ),
    flag(
        "stop-on-loss",
        Kind::Bool,
        "true",
        "stop the command and its children before the lock can expire, and exit with status 122",
    ),
    flag(
        "wait",
        Kind::Duration,
        "",
        "exit with status 123 if another client holds the lock for this long; 0s does not wait",
    ),
    flag(
        "hold-at-least",
        Kind::Duration,
        "",
        "leave the lock held until this long after it was acquired, even if the command ends sooner",
    ),
])
.run(|invocation| Box::pin(lock::run(invocation)));

const ELECT: Command = Command::new(
    "elect",
    "<election-name> [proposal]",
    "Campaigns in a leader election, or observes one",
)
.group(CONCURRENCY)
.flags(&[flag("listen", Kind::Bool, "", "only observe the election").short('l')])
.run(|invocation| Box::pin(elect::run(invocation)));

const AUTH: Command =
    Command::new("auth", "<enable or disable>", "Enables or disables authentication")
        .group(AUTHENTICATION)
        .children(&[
            Command::new("enable", "", "Enables authentication")
                .run(|invocation| Box::pin(enable::enable(invocation))),
            Command::new("disable", "", "Disables authentication")
                .run(|invocation| Box::pin(enable::disable(invocation))),
            Command::new("status", "", "Prints whether authentication is enabled")
                .run(|invocation| Box::pin(enable::status(invocation))),
        ]);

const INTERACTIVE: Flag = flag(
    "interactive",
    Kind::Bool,
    "true",
    "prompt for the password; if false, read it from stdin",
);

const USER: Command =
    Command::new("user", "<subcommand>", "Manages users").group(AUTHENTICATION).children(&[
        Command::new("add", "<user name or user:password> [options]", "Adds a user")
            .flags(&[
                INTERACTIVE,
                flag("new-user-password", Kind::Text, "", "the user's password"),
                flag(
                    "no-password",
                    Kind::Bool,
                    "",
                    "create a user that authenticates only by certificate",
                ),
            ])
            .run(|invocation| Box::pin(user::add(invocation))),
        Command::new("delete", "<user name>", "Deletes a user")
            .run(|invocation| Box::pin(user::delete(invocation))),
        Command::new("get", "<user name> [options]", "Lists a user's roles")
            .flags(&[flag("detail", Kind::Bool, "", "also list the permissions of each role")])
            .run(|invocation| Box::pin(user::get(invocation))),
        Command::new("list", "", "Lists the users")
            .run(|invocation| Box::pin(user::list(invocation))),
        Command::new("passwd", "<user name> [options]", "Changes a user's password")
            .flags(&[INTERACTIVE])
            .run(|invocation| Box::pin(user::change_password(invocation))),
        Command::new("grant-role", "<user name> <role name>", "Grants a role to a user")
            .run(|invocation| Box::pin(user::grant_role(invocation))),
        Command::new("revoke-role", "<user name> <role name>", "Revokes a role from a user")
            .run(|invocation| Box::pin(user::revoke_role(invocation))),
    ]);

const ROLE: Command = Command::new("role", "<subcommand>", "Manages roles and their permissions")
    .group(AUTHENTICATION)
    .children(&[
        Command::new("add", "<role name>", "Adds a role")
            .run(|invocation| Box::pin(role::add(invocation))),
        Command::new("delete", "<role name>", "Deletes a role")
            .run(|invocation| Box::pin(role::delete(invocation))),
        Command::new("get", "<role name>", "Lists a role's permissions")
            .run(|invocation| Box::pin(role::get(invocation))),
        Command::new("list", "", "Lists the roles")
            .run(|invocation| Box::pin(role::list(invocation))),
        Command::new(
            "grant-permission",
            "[options] <role name> <permission type> <key> [endkey]",
            "Grants a role read, write or readwrite permission on keys",
        )
        .flags(&[
            flag("prefix", Kind::Bool, "", "apply to all keys with this prefix"),
            flag("from-key", Kind::Bool, "", "apply to this key and all keys after it"),
        ])
        .takes_bytes()
        .run(|invocation| Box::pin(role::grant_permission(invocation))),
        Command::new(
            "revoke-permission",
            "<role name> <key> [endkey]",
            "Revokes a permission from a role",
        )
        .flags(&[
            flag("prefix", Kind::Bool, "", "apply to all keys with this prefix"),
            flag("from-key", Kind::Bool, "", "apply to this key and all keys after it"),
        ])
        .takes_bytes()
        .run(|invocation| Box::pin(role::revoke_permission(invocation))),
    ]);

const LOAD: Flag = flag("load", Kind::Text, "s", "workload size: s, m, l or xl");
const AUTO_COMPACT: Flag = flag("auto-compact", Kind::Bool, "", "compact the store afterwards");
const AUTO_DEFRAG: Flag = flag("auto-defrag", Kind::Bool, "", "defragment the store afterwards");

const CHECK: Command = Command::new("check", "<subcommand>", "Runs load tests against the cluster")
    .group(UTILITY)
    .children(&[
        Command::new(
            "perf",
            "[options]",
            "Runs puts for a minute, and checks throughput and latency",
        )
        .flags(&[
            LOAD,
            flag("prefix", Kind::Text, "/etcdctl-check-perf/", "prefix of the test keys"),
            AUTO_COMPACT,
            AUTO_DEFRAG,
        ])
        .run(|invocation| Box::pin(check::perf::run(invocation))),
        Command::new(
            "datascale",
            "[options]",
            "Puts many keys, and reports how much memory they use on the first endpoint",
        )
        .flags(&[
            LOAD,
            flag("prefix", Kind::Text, "/etcdctl-check-datascale/", "prefix of the test keys"),
            AUTO_COMPACT,
            AUTO_DEFRAG,
        ])
        .run(|invocation| Box::pin(check::datascale::run(invocation))),
    ]);

const OPTIONS: Command = Command::new("options", "", "Lists the global flags")
    .group(UTILITY)
    .run(|invocation| Box::pin(options::run(invocation)));
