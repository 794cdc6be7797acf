//! The commands of both programs under one name.

use super::{etcdctl, etcdutl};
use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::cluster::upgrade;
use crate::commands::module::{self, bench, develop, project};
use crate::commands::{doctor, machine, migrate};

pub static ROOT: Command =
    Command::new("instarctl", "", "Reads, writes and looks after an Instar or etcd cluster.")
        .examples(&[
            ("instarctl put greeting hello", "writes a key; a server answers at 127.0.0.1:2379"),
            ("instarctl get greeting", "reads it"),
            ("instarctl watch greeting", "shows its changes, until interrupted"),
            ("instarctl endpoint status -w table", "shows how the server is"),
            ("instarctl doctor", "looks at this machine and the cluster: where the above fails"),
        ])
        .shared(&etcdctl::GLOBAL)
        .children(&ALL);

const SNAPSHOT: Command = Command::new("snapshot", "<subcommand>", "Snapshots of the whole store")
    .group(etcdctl::MAINTENANCE)
    .children(&[etcdutl::SNAPSHOT_RESTORE, etcdctl::SNAPSHOT_SAVE, etcdutl::SNAPSHOT_STATUS]);

/// Of running members, or of the data directory of one that does not run.
const DEFRAG: Command = etcdctl::DEFRAG.flags(&[etcdutl::DATA_DIR]);

const HASHKV: Command = etcdutl::HASHKV.group(etcdctl::MAINTENANCE);

const MIGRATE: Command = Command::new(
    "migrate",
    "<endpoints of the new cluster>",
    "Takes a running etcd cluster to Instar, until both have the same HashKV",
)
.group(etcdctl::MAINTENANCE)
.flags(&[
    flag(
        "data-dir",
        Kind::Text,
        "",
        "make the new cluster's data directories first; {name} stands for a member's name",
    ),
    etcdutl::INITIAL_CLUSTER,
    etcdutl::INITIAL_CLUSTER_TOKEN,
    etcdutl::DROP_AUTH,
    flag("wait", Kind::Duration, "5m", "how long to wait until the new cluster serves"),
    flag(
        "until-level",
        Kind::Bool,
        "",
        "end as soon as nobody writes to the old cluster and both are the same",
    ),
])
.run(|invocation| Box::pin(migrate::run(invocation)));

const DOCTOR: Command =
    Command::new("doctor", "", "Looks at this machine and at the cluster, and says what to mend")
        .group(etcdctl::MAINTENANCE)
        .flags(&[flag(
            "data-dir",
            Kind::Text,
            ".",
            "where to measure the disk: a directory to write in",
        )])
        .run(|invocation| Box::pin(doctor::run(invocation)));

const UPGRADE: Command = Command::new("upgrade", "<subcommand>", "Upgrades of the server binary")
    .group(etcdctl::MAINTENANCE)
    .children(&[
        Command::new(
            "status",
            "",
            "Shows what the members run, and whether the upgrade is finalised",
        )
        .run(|invocation| Box::pin(upgrade::status(invocation))),
        Command::new(
            "finalise",
            "",
            "Turns on what the new binary adds; the old one cannot return",
        )
        .run(|invocation| Box::pin(upgrade::finalise(invocation))),
    ]);

const EXPECT: Flag = flag(
    "expect",
    Kind::Text,
    "",
    "the machine that is to be replaced; refused if another one is active",
);

const MACHINE: Command =
    Command::new("machine", "<subcommand>", "The state machine, and putting another in its place")
        .group(etcdctl::MAINTENANCE)
        .children(&[
            Command::new("list", "", "Lists the machines that the cluster has")
                .run(|invocation| Box::pin(machine::list(invocation))),
            Command::new("put", "<file> [options]", "Brings a component into the cluster")
                .flags(&[flag(
                    "built-in",
                    Kind::Bool,
                    "false",
                    "the machine that the server has built in, instead of a file",
                )])
                .run(|invocation| Box::pin(machine::put(invocation))),
            Command::new(
                "prepare",
                "<digest> [options]",
                "Waits until every voter can run a machine",
            )
            .flags(&[flag(
                "shadow",
                Kind::Duration,
                "0s",
                "then run it beside the active one for so long, on one member, and compare",
            )])
            .run(|invocation| Box::pin(machine::prepare(invocation))),
            Command::new("activate", "<digest> [options]", "Runs another machine from now on")
                .flags(&[EXPECT])
                .run(|invocation| Box::pin(machine::activate(invocation))),
            Command::new("rollback", "[options]", "Goes back to the machine before")
                .flags(&[EXPECT])
                .run(|invocation| Box::pin(machine::rollback(invocation))),
            Command::new(
                "finalise",
                "[options]",
                "Raises the schema to the active machine's; there is no way back",
            )
            .flags(&[
                EXPECT,
                flag(
                    "wait",
                    Kind::Bool,
                    "",
                    "wait until the rows have the schema, and say how far they are",
                ),
            ])
            .run(|invocation| Box::pin(machine::finalise(invocation))),
        ]);

/// Activating a module without it grants what `put` named, or else what the module had.
const GRANT: Flag = flag(
    "grant",
    Kind::List,
    "",
    "prefixes of keys that it may read and write, and is shown, once it is active",
);

const SERVER: Flag =
    flag("server", Kind::Text, "", "the program instar, which runs modules; found beside this one");

const MODULE: Command = Command::new(
    "module",
    "<subcommand>",
    "Programs of your own that run beside the data",
)
.group(etcdctl::MAINTENANCE)
.children(&[
    Command::new("new", "<name> [options]", "Begins a module in a directory of its own")
        .flags(&[
            flag("template", Kind::Text, "call", "what it serves: call, admit or react"),
            flag("sdk", Kind::Text, "", "Instar's SDK elsewhere, instead of a copy in <name>/sdk"),
        ])
        .run(|invocation| Box::pin(async move { project::new(&invocation) })),
    Command::new("test", "[options]", "Runs the tests of the module in this directory")
        .flags(&[SERVER])
        .run(|invocation| Box::pin(async move { project::test(&invocation) })),
    Command::new("build", "", "Makes a component of the module in this directory")
        .run(|invocation| Box::pin(async move { project::build(&invocation) })),
    Command::new("bench", "[file] [options]", "Measures a module, on a server of its own")
        .flags(&[
            flag("prefix", Kind::Text, "/bench/", "the prefix that it is granted"),
            flag("value", Kind::Text, "", "what is put there; 64 digits if none is given"),
            flag("call", Kind::Text, "", "the procedure to call, if it has any"),
            flag("argument", Kind::Text, "", "what to call it with"),
            flag("clients", Kind::Integer, "16", "how many ask at once"),
            flag("time", Kind::Duration, "3s", "how long each load lasts"),
            SERVER,
        ])
        .run(|invocation| Box::pin(bench::bench(invocation))),
    Command::new("logs", "<name> [options]", "Shows what a module logs on the member")
        .flags(&[
            flag("follow", Kind::Bool, "", "go on until interrupted").short('f'),
            flag("tail", Kind::Integer, "0", "begin with so many lines; 0: with all"),
        ])
        .run(|invocation| Box::pin(develop::logs(invocation))),
    Command::new("top", "[options]", "Shows what modules cost on the member")
        .flags(&[
            flag("interval", Kind::Duration, "1s", "how often"),
            flag("count", Kind::Integer, "0", "how many times; 0: until interrupted"),
        ])
        .run(|invocation| Box::pin(develop::top(invocation))),
    Command::new("list", "", "Lists the modules that the cluster has")
        .run(|invocation| Box::pin(module::list(invocation))),
    Command::new("put", "<file> [options]", "Brings a component into the cluster")
        .flags(&[GRANT])
        .run(|invocation| Box::pin(module::put(invocation))),
    Command::new("activate", "<name> [options]", "Lets a module serve from now on")
        .flags(&[
            flag("digest", Kind::Text, "", "the component, where there are several of the name"),
            GRANT,
            flag(
                "on-failure",
                Kind::Text,
                "",
                "reject, ignore or disable; by default the module's current policy, or reject",
            ),
        ])
        .run(|invocation| Box::pin(module::activate(invocation))),
    Command::new("disable", "<name>", "Lets a module serve no more; its rows stay")
        .run(|invocation| Box::pin(module::disable(invocation))),
    Command::new("remove", "<name>", "Removes a disabled module, and its own rows with it")
        .run(|invocation| Box::pin(module::remove(invocation))),
    Command::new(
        "call",
        "<name> <procedure> [argument]",
        "Runs a procedure of a module; its argument may come from standard input",
    )
    .examples(&[
        ("instarctl module call counter add 2", "prints what the module answers"),
        (
            "instarctl module call counter add 2 -w json",
            "the same; what is no JSON as a string, or as {\"base64\":\"...\"}",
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
