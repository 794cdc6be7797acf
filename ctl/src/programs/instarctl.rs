//! instarctl's commands: those of etcdctl and etcdutl, plus Instar's own.

use super::{etcdctl, etcdutl};
use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::cluster::upgrade;
use crate::commands::module::{self, bench, monitor, project};
use crate::commands::{doctor, machine, migrate};

pub static ROOT: Command =
    Command::new("instarctl", "", "Command-line client for Instar and etcd clusters.")
        .examples(&[
            ("instarctl put greeting hello", "write a key to the server at 127.0.0.1:2379"),
            ("instarctl get greeting", "read the key"),
            ("instarctl watch greeting", "print its changes until interrupted"),
            ("instarctl endpoint status -w table", "show the server's status"),
            ("instarctl doctor", "diagnose this host and the cluster if the above fails"),
        ])
        .shared(&etcdctl::GLOBAL)
        .children(&ALL);

const SNAPSHOT: Command =
    Command::new("snapshot", "<subcommand>", "Saves, inspects and restores snapshots")
        .group(etcdctl::MAINTENANCE)
        .children(&[etcdutl::SNAPSHOT_RESTORE, etcdctl::SNAPSHOT_SAVE, etcdutl::SNAPSHOT_STATUS]);

/// Defragments running members, or the data directory of a stopped one.
const DEFRAG: Command = etcdctl::DEFRAG.flags(&[etcdutl::DATA_DIR]);

const HASHKV: Command = etcdutl::HASHKV.group(etcdctl::MAINTENANCE);

const MIGRATE: Command = Command::new(
    "migrate",
    "<endpoints of the new cluster>",
    "Migrates a live etcd cluster to Instar, and verifies the copy with HashKV",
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
    flag("wait", Kind::Duration, "5m", "how long to wait for the new cluster to start"),
    flag(
        "until-level",
        Kind::Bool,
        "",
        "exit once the old cluster has no more writes and both clusters hold the same data",
    ),
])
.run(|invocation| Box::pin(migrate::run(invocation)));

const DOCTOR: Command =
    Command::new("doctor", "", "Checks this host and the cluster, and suggests fixes")
        .group(etcdctl::MAINTENANCE)
        .flags(&[flag("data-dir", Kind::Text, ".", "writable directory on the disk to check")])
        .run(|invocation| Box::pin(doctor::run(invocation)));

const UPGRADE: Command =
    Command::new("upgrade", "<subcommand>", "Manages upgrades of the server binary")
        .group(etcdctl::MAINTENANCE)
        .children(&[
            Command::new(
                "status",
                "",
                "Shows what each member supports, and whether the upgrade is finalised",
            )
            .run(|invocation| Box::pin(upgrade::status(invocation))),
            Command::new(
                "finalise",
                "",
                "Enables the new binary's features; rollback is then no longer possible",
            )
            .run(|invocation| Box::pin(upgrade::finalise(invocation))),
        ]);

const EXPECT: Flag =
    flag("expect", Kind::Text, "", "fail unless the active state machine has this digest");

const MACHINE: Command =
    Command::new("machine", "<subcommand>", "Manages and upgrades the state machine")
        .group(etcdctl::MAINTENANCE)
        .children(&[
            Command::new("list", "", "Lists the cluster's state machines")
                .run(|invocation| Box::pin(machine::list(invocation))),
            Command::new("put", "<file> [options]", "Uploads a state machine component")
                .flags(&[flag(
                    "built-in",
                    Kind::Bool,
                    "false",
                    "upload the server's built-in state machine instead of a file",
                )])
                .run(|invocation| Box::pin(machine::put(invocation))),
            Command::new(
                "prepare",
                "<digest> [options]",
                "Waits until every voter can run a state machine",
            )
            .flags(&[flag(
                "shadow",
                Kind::Duration,
                "0s",
                "then shadow the active state machine on one member for this long, and compare \
                 results",
            )])
            .run(|invocation| Box::pin(machine::prepare(invocation))),
            Command::new("activate", "<digest> [options]", "Switches to another state machine")
                .flags(&[EXPECT])
                .run(|invocation| Box::pin(machine::activate(invocation))),
            Command::new("rollback", "[options]", "Switches back to the previous state machine")
                .flags(&[EXPECT])
                .run(|invocation| Box::pin(machine::rollback(invocation))),
            Command::new(
                "finalise",
                "[options]",
                "Migrates the data to the active state machine's schema; this cannot be undone",
            )
            .flags(&[
                EXPECT,
                flag(
                    "wait",
                    Kind::Bool,
                    "",
                    "wait for the migration to finish, and print its progress",
                ),
            ])
            .run(|invocation| Box::pin(machine::finalise(invocation))),
        ]);

/// Without this flag, `activate` uses the grants given to `put`, or else the module's current
/// grants.
const GRANT: Flag = flag(
    "grant",
    Kind::List,
    "",
    "key prefixes that the module may read and write, and whose changes it receives",
);

const SERVER: Flag = flag(
    "server",
    Kind::Text,
    "",
    "path of the instar binary; by default next to this binary, or in PATH",
);

const MODULE: Command = Command::new(
    "module",
    "<subcommand>",
    "Develops and manages modules: WebAssembly code that runs in the cluster",
)
.group(etcdctl::MAINTENANCE)
.children(&[
    Command::new("new", "<name> [options]", "Creates a module project in a new directory")
        .flags(&[
            flag("template", Kind::Text, "call", "project template: call, admit or react"),
            flag(
                "sdk",
                Kind::Text,
                "",
                "path of an existing SDK to use instead of a copy in <name>/sdk",
            ),
        ])
        .run(|invocation| Box::pin(async move { project::new(&invocation) })),
    Command::new("test", "[options]", "Runs the tests of the module in this directory")
        .flags(&[SERVER])
        .run(|invocation| Box::pin(async move { project::test(&invocation) })),
    Command::new("build", "", "Builds the module in this directory into a component")
        .run(|invocation| Box::pin(async move { project::build(&invocation) })),
    Command::new("bench", "[file] [options]", "Benchmarks a module on a temporary server")
        .flags(&[
            flag("prefix", Kind::Text, "/bench/", "key prefix to grant to the module"),
            flag("value", Kind::Text, "", "value to put; 64 digits by default"),
            flag("call", Kind::Text, "", "procedure to benchmark, in addition to puts"),
            flag("argument", Kind::Text, "", "argument of the procedure"),
            flag("clients", Kind::Integer, "16", "number of concurrent clients"),
            flag("time", Kind::Duration, "3s", "duration of each workload"),
            SERVER,
        ])
        .run(|invocation| Box::pin(bench::bench(invocation))),
    Command::new("logs", "<name> [options]", "Prints a module's log from one member")
        .flags(&[
            flag("follow", Kind::Bool, "", "keep printing new lines until interrupted").short('f'),
            flag("tail", Kind::Integer, "0", "number of recent lines to print; 0 for all"),
        ])
        .run(|invocation| Box::pin(monitor::logs(invocation))),
    Command::new("top", "[options]", "Shows the CPU time and fuel that modules use on one member")
        .flags(&[
            flag("interval", Kind::Duration, "1s", "time between updates"),
            flag("count", Kind::Integer, "0", "number of updates; 0 to run until interrupted"),
        ])
        .run(|invocation| Box::pin(monitor::top(invocation))),
    Command::new("list", "", "Lists the cluster's modules")
        .run(|invocation| Box::pin(module::list(invocation))),
    Command::new("put", "<file> [options]", "Uploads a module component")
        .flags(&[GRANT])
        .run(|invocation| Box::pin(module::put(invocation))),
    Command::new("activate", "<name> [options]", "Activates an uploaded module")
        .flags(&[
            flag("digest", Kind::Text, "", "component to activate, if several have this name"),
            GRANT,
            flag(
                "on-failure",
                Kind::Text,
                "",
                "failure policy: reject, ignore or disable; by default the current policy, or \
                 reject",
            ),
        ])
        .run(|invocation| Box::pin(module::activate(invocation))),
    Command::new("disable", "<name>", "Disables a module, and keeps its private data")
        .run(|invocation| Box::pin(module::disable(invocation))),
    Command::new("remove", "<name>", "Removes a disabled module and its private data")
        .run(|invocation| Box::pin(module::remove(invocation))),
    Command::new(
        "call",
        "<name> <procedure> [argument]",
        "Calls a module's procedure; the argument can also be read from stdin",
    )
    .examples(&[
        ("instarctl module call counter add 2", "print the result"),
        (
            "instarctl module call counter add 2 -w json",
            "print it as JSON: other text as a string, binary data as {\"base64\":\"...\"}",
        ),
    ])
    .run(|invocation| Box::pin(module::call(invocation))),
]);

static ALL: [Command; etcdctl::COMMANDS + 6] = {
    let commands = etcdctl::commands(SNAPSHOT, DEFRAG);
    let mut all = [HASHKV; etcdctl::COMMANDS + 6];
    all[etcdctl::COMMANDS + 1] = MIGRATE;
    all[etcdctl::COMMANDS + 2] = DOCTOR;
    all[etcdctl::COMMANDS + 3] = MACHINE;
    all[etcdctl::COMMANDS + 4] = MODULE;
    all[etcdctl::COMMANDS + 5] = UPGRADE;
    let mut at = 0;
    while at < commands.len() {
        all[at] = commands[at];
        at += 1;
    }
    all
};
