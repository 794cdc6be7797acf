//! instarctl's commands: those of etcdctl and etcdutl, plus Instar's own.

use super::common::SERVER;
use super::machine::MACHINE;
use super::module::MODULE;
use super::production::{INIT, LIMITS, PROVISION};
use super::recovery::{ARCHIVE, HISTORY, UNDO};
use super::tenant::TENANT;
use super::{etcdctl, etcdutl};
use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::cluster::upgrade;
use crate::commands::key_file::{diff, export, import};
use crate::commands::kv::definitions::{DEL, DEL_FLAGS, KV};
use crate::commands::support::bulk;
use crate::commands::{console, doctor, migrate, rehearse, top};

pub static ROOT: Command =
    Command::new("instarctl", "", "Command-line client for Instar and etcd clusters.")
        .examples(&[
            ("instarctl put greeting hello", "write a key to the server at 127.0.0.1:2379"),
            ("instarctl get greeting", "read the key"),
            ("instarctl watch greeting", "print its changes until interrupted"),
            ("instarctl endpoint status -w table", "show the server's status"),
            ("instarctl doctor", "diagnose this host and the cluster if the above fails"),
        ])
        .flags(&[flag("version", Kind::Bool, "", "print the version")])
        .shared(&etcdctl::GLOBAL)
        .children(&ALL);

/// Defragments running members, or the data directory of a stopped one.
const DEFRAG: Command = etcdctl::DEFRAG.flags(&[etcdutl::DATA_DIR]);

const HASHKV: Command = etcdutl::HASHKV.group(etcdctl::MAINTENANCE);

const EXPORT: Command = Command::new(
    "export",
    "[options] <prefix> [file]",
    "Writes the keys with a prefix, at one revision, as lines of JSON",
)
.group(KV)
.examples(&[
    ("instarctl export /app/ app.jsonl", "write the keys under /app/ to a file"),
    ("instarctl export '' --rev 4711", "print all keys as they were at that revision"),
])
.flags(&[flag("rev", Kind::Integer, "", "read at this revision")])
.takes_bytes()
.run(|invocation| Box::pin(export::run(invocation)));

const IMPORT: Command = Command::new(
    "import",
    "[options] <file>",
    "Writes the keys from a file of `export` or of `get -w json`; - is standard input",
)
.group(KV)
.examples(&[
    ("instarctl import app.jsonl --dry-run", "check the file, and list what would be written"),
    ("instarctl import app.jsonl --dest-prefix /copy/", "write its keys under another prefix"),
    ("instarctl import app.jsonl --prune", "make the prefix equal to the file"),
])
.flags(&[
    flag("dest-prefix", Kind::Text, "", "replace the prefix of each key with this one"),
    flag("prefix", Kind::Text, "", "the prefix to replace, if it is not that of the export"),
    flag("overwrite", Kind::Bool, "", "overwrite keys that exist with another value"),
    flag("keep-existing", Kind::Bool, "", "keep such keys, and import the others"),
    flag("drop-leases", Kind::Bool, "", "also import keys that had a lease; they never expire"),
    flag(
        "prune",
        Kind::Bool,
        "",
        "overwrite, and delete the prefix's other keys, except leased ones",
    ),
    bulk::YES,
    bulk::DRY_RUN,
    bulk::ATOMIC,
    bulk::MAX_TXN_OPS,
])
.takes_bytes()
.run(|invocation| Box::pin(import::run(invocation)));

const DIFF: Command = Command::new(
    "diff",
    "[options] <prefix or file> [prefix or file]",
    "Compares two prefixes or key files; the name of a file ends with .json or .jsonl, or begins with ./",
)
.group(KV)
.examples(&[
    ("instarctl diff /prod/ /staging/", "compare two prefixes"),
    ("instarctl diff app.jsonl", "compare a file with its prefix in the cluster"),
    ("instarctl diff /app/ --rev 4711", "show what has changed since a revision"),
    ("instarctl diff /app/ --dest-endpoints HOST:2379", "compare with another cluster"),
])
.flags(&[
    flag("rev", Kind::Integer, "", "read the first prefix at this revision"),
    flag("dest-rev", Kind::Integer, "", "read the second prefix at this revision"),
    flag("dest-endpoints", Kind::Text, "", "read the second prefix from this cluster"),
    flag("prefix", Kind::Text, "", "the prefix in a file, if it is not that of the export"),
    flag("skip-leased", Kind::Bool, "", "leave out keys that have a lease on either side"),
    etcdctl::DESTINATION[0],
    etcdctl::DESTINATION[1],
    etcdctl::DESTINATION[2],
    etcdctl::DESTINATION[3],
    etcdctl::DESTINATION[4],
    etcdctl::DESTINATION[5],
])
.takes_bytes()
.run(|invocation| Box::pin(diff::run(invocation)));

const MIGRATE: Command = Command::new(
    "migrate",
    "<endpoints of the new cluster>",
    "Keeps a verified copy of a live cluster, from etcd to Instar or back",
)
.group(etcdctl::MAINTENANCE)
.flags(&[
    flag(
        "data-dir",
        Kind::Text,
        "",
        "first create the new cluster's data directories here; {name} expands to each member's \
         name",
    ),
    etcdutl::INITIAL_CLUSTER,
    etcdutl::INITIAL_CLUSTER_TOKEN,
    etcdutl::DROP_AUTH,
    flag(
        "follow-auth",
        Kind::Bool,
        "true",
        "also copy later changes of users, roles and authentication, and undo those made on the \
         new cluster",
    ),
    flag("verify-every", Kind::Duration, "10m", "how often to compare the clusters by HashKV"),
    flag("wait", Kind::Duration, "5m", "how long to wait for the new cluster to start"),
    flag(
        "until-level",
        Kind::Bool,
        "",
        "exit once the old cluster has no more writes and both clusters hold the same data",
    ),
    flag(
        "keep-waiting",
        Kind::Bool,
        "",
        "at the start, wait for both clusters without a time limit",
    ),
    ALLOW_MOUNTS,
    flag(
        "listen-metrics",
        Kind::Text,
        "",
        "serve /metrics and /health over HTTP at this host:port",
    ),
    flag("renew-only", Kind::Bool, "", "only renew the new cluster's leases, as a second process"),
])
.run(|invocation| Box::pin(migrate::run(invocation)));

const PROMOTE: Command = Command::new(
    "promote",
    "<endpoints of the new cluster>",
    "Ends a standby for good: `migrate` never writes to it again",
)
.group(etcdctl::MAINTENANCE)
.flags(&[ALLOW_MOUNTS, flag(
    "skip-revisions",
    Kind::Bool,
    "",
    "skip revisions even after a complete migration, or if the cluster has no record of being a copy",
)])
.run(|invocation| Box::pin(migrate::promote(invocation)));

const ALLOW_MOUNTS: Flag = flag(
    "allow-mounts",
    Kind::Bool,
    "",
    "switch although modules, their mounts or tenants' limits stay on the old cluster",
);

const REHEARSE: Command = Command::new(
    "rehearse",
    "[options] [<YAML file> | -- <etcd's flags>]",
    "Tries a take-over beside a running etcd member, and changes nothing",
)
.group(etcdctl::MAINTENANCE)
.examples(&[
    ("instarctl rehearse", "with the settings of the etcd that runs on this host"),
    ("instarctl rehearse /etc/kubernetes/manifests/etcd.yaml", "with kubeadm's manifest"),
    ("instarctl rehearse --for 10m /etc/etcd/etcd.conf.yml", "with etcd's configuration file"),
    ("instarctl rehearse --env-file /etc/default/etcd", "with a file of ETCD_ variables"),
    ("instarctl rehearse -- --name=one --data-dir=/var/lib/etcd", "with etcd's flags"),
])
.flags(&[
    flag("pid", Kind::Unsigned, "", "the process ID of etcd, if several run on this host"),
    flag("env-file", Kind::Text, "", "read etcd's settings from this file of ETCD_ variables"),
    flag(
        "allow-certificate-users",
        Kind::Bool,
        "",
        "pass although a forwarding member does not serve clients that log in only by certificate",
    ),
    flag("data-dir", Kind::Text, "", "etcd's data directory, if its flags name another path"),
    flag("for", Kind::Duration, "1m", "how long to replay etcd's writes"),
    flag("scratch-dir", Kind::Text, "/var/tmp", "where to keep a temporary copy of the data"),
    flag("machine", Kind::Text, "", "file of a state machine to try in place of the built-in one"),
    SERVER,
])
.run(|invocation| Box::pin(rehearse::run(invocation)));

const DOCTOR: Command =
    Command::new("doctor", "", "Checks this host and the cluster, and suggests fixes")
        .group(etcdctl::MAINTENANCE)
        .flags(&[flag("data-dir", Kind::Text, ".", "writable directory on the disk to check"), flag("production", Kind::Bool, "", "check the production checklist; unless false, that also happens if a member listens beyond loopback")])
        .run(|invocation| Box::pin(doctor::run(invocation)));

const CONSOLE: Command = Command::new(
    "console",
    "[options]",
    "Serves a member's web console on a loopback port, using --cacert, --cert and --key",
)
.group(etcdctl::MAINTENANCE)
.flags(&[flag("port", Kind::Unsigned, "0", "port to listen on; 0 picks a free one")])
.run(|invocation| Box::pin(console::run(invocation)));

const TOP: Command = Command::new(
    "top",
    "[options]",
    "Shows which clients and keys cause the load on the cluster, and what takes its space",
)
.group(etcdctl::MAINTENANCE)
.examples(&[
    ("instarctl top", "show the clients with the highest load, until you type q"),
    ("instarctl top --by prefix --client alice", "show where one client reads and writes"),
    ("instarctl top --by size", "show the largest prefixes and keys, and their history"),
    ("instarctl top --follow --cluster --prefix /app/", "print each request for these keys"),
])
.flags(&[
    flag("by", Kind::Text, "client", "what a row is: client, tenant, prefix, method, key or size"),
    flag(
        "sort",
        Kind::Text,
        "load",
        "column to sort by: load, requests, in, out, time, queue, refused, watchers, lag or leases",
    ),
    flag("prefix", Kind::Text, "", "only keys with this prefix"),
    flag("client", Kind::Text, "", "only this client, named as in the CLIENT column"),
    flag("user-agent", Kind::Text, "", "only clients with this user agent"),
    flag("limit", Kind::Unsigned, "20", "number of rows, up to 1000"),
    flag("once", Kind::Bool, "", "print the view once and exit"),
    flag("interval", Kind::Duration, "2s", "time between updates"),
    flag("follow", Kind::Bool, "", "print each request that the endpoints serve"),
    flag("writes-only", Kind::Bool, "", "with --follow, print only writes"),
    flag("cluster", Kind::Bool, "", "with --follow, use the endpoints of all members"),
])
.run(|invocation| Box::pin(top::run(invocation)));

const UPGRADE: Command =
    Command::new("upgrade", "<subcommand>", "Manages upgrades of the server binary")
        .group(etcdctl::MAINTENANCE)
        .children(&[
            Command::new(
                "status",
                "",
                "Shows what each member supports, and what the upgrade waits for",
            )
            .run(|invocation| Box::pin(upgrade::status(invocation))),
            Command::new(
                "finalise",
                "",
                "Starts all steps of the upgrade now; the previous binary can then no longer run",
            )
            .run(|invocation| Box::pin(upgrade::finalise(invocation))),
        ]);

static ALL: [Command; etcdctl::COMMANDS + 20] = {
    let commands = etcdctl::commands(DEL.flags(DEL_FLAGS), DEFRAG);
    let mut all = [HASHKV; etcdctl::COMMANDS + 20];
    all[etcdctl::COMMANDS + 1] = MIGRATE;
    all[etcdctl::COMMANDS + 2] = DOCTOR;
    all[etcdctl::COMMANDS + 3] = MACHINE;
    all[etcdctl::COMMANDS + 4] = MODULE;
    all[etcdctl::COMMANDS + 5] = UPGRADE;
    all[etcdctl::COMMANDS + 6] = TOP;
    all[etcdctl::COMMANDS + 7] = HISTORY;
    all[etcdctl::COMMANDS + 8] = UNDO;
    all[etcdctl::COMMANDS + 9] = ARCHIVE;
    all[etcdctl::COMMANDS + 10] = CONSOLE;
    all[etcdctl::COMMANDS + 11] = TENANT;
    all[etcdctl::COMMANDS + 12] = REHEARSE;
    all[etcdctl::COMMANDS + 13] = EXPORT;
    all[etcdctl::COMMANDS + 14] = IMPORT;
    all[etcdctl::COMMANDS + 15] = PROMOTE;
    all[etcdctl::COMMANDS + 16] = DIFF;
    let mut at = 0;
    while at < commands.len() {
        all[at] = commands[at];
        at += 1;
    }
    all[etcdctl::COMMANDS + 17] = INIT;
    all[etcdctl::COMMANDS + 18] = PROVISION;
    all[etcdctl::COMMANDS + 19] = LIMITS;
    all
};
