//! The `machine` commands.

use super::common::{CLUSTER, CREDENTIALS, SERVER};
use super::etcdctl;
use super::etcdutl::IDENTITY;
use super::module::OUTPUT;
use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::machine;
use crate::commands::support::child_process::server_program;

const BUILT_IN: Flag = flag(
    "built-in",
    Kind::Bool,
    "false",
    "upload the server's built-in state machine instead of a file",
);
const PREFIX: Flag = flag(
    "prefix",
    Kind::List,
    "",
    "key prefixes with their own rules, to include in the determinism checks",
);
const FROM_BACKUP: Flag = flag(
    "from-backup",
    Kind::Text,
    "",
    "also run the rebuild, the checks and the migration on all data of this backup file",
);
const SKIP_HASH_CHECK: Flag =
    flag("skip-hash-check", Kind::Bool, "", "accept a backup file without a hash");
const FROM_ARCHIVE: Flag = flag(
    "from-archive",
    Kind::Text,
    "",
    "also compare it with the active state machine on the requests in the archive at this URL",
);
const SINCE: Flag = flag("since", Kind::Duration, "1h0m0s", "how far back --from-archive begins");
const WITHOUT_MEMBER: Flag = flag(
    "without-member",
    Kind::List,
    "",
    "do not wait for these voters, by name or ID; each switches when it catches up",
);
const YES: Flag = flag("yes", Kind::Bool, "", "do not ask for confirmation").short('y');

const TEST: Command = Command::new(
    "test",
    "[file] [options]",
    "Checks a component, or the project in this directory, without a cluster",
)
.examples(&[
    ("instarctl machine test mine.wasm --from-backup backup.db", "try it on real data"),
    ("instarctl machine test mine.wasm --from-archive URL --since 1h", "try it on real requests"),
])
.flags(&[
    PREFIX,
    FROM_BACKUP,
    SKIP_HASH_CHECK,
    FROM_ARCHIVE,
    SINCE,
    IDENTITY,
    CLUSTER,
    CREDENTIALS,
    SERVER,
])
.run(|invocation| {
    Box::pin(async move {
        let server = server_program(&invocation.text("server"))?;
        machine::project::test(&invocation, &server).await
    })
});

const DEPLOY: Command = Command::new(
    "deploy",
    "[file] [options]",
    "Builds, tests, uploads, dry-runs and shadows a state machine, prints a plan, and activates it",
)
.examples(&[
    ("instarctl machine deploy", "deploy the project in this directory"),
    ("instarctl machine deploy --built-in --drop-rules", "return to the built-in state machine"),
])
.flags(&[
    BUILT_IN,
    flag(
        "drop-rules",
        Kind::Bool,
        "",
        "with --built-in: replace a state machine that has your rules",
    ),
    YES,
    WITHOUT_MEMBER,
    flag(
        "shadow",
        Kind::Duration,
        "5s",
        "how long to compare it on live requests; 0 leaves that out",
    ),
    flag("finalise", Kind::Bool, "", "then finalise it at once, and wait for its migration"),
    flag("skip-tests", Kind::Bool, "", "leave out the unit tests and the checks of `machine test`"),
    PREFIX,
    FROM_BACKUP,
    SKIP_HASH_CHECK,
    FROM_ARCHIVE,
    SINCE,
    IDENTITY,
    CLUSTER,
    CREDENTIALS,
    SERVER,
])
.run(|invocation| Box::pin(machine::deploy::run(invocation)));

const REPAIR: Command = Command::new(
    "repair",
    "[options]",
    "Corrects the invalid rows and the wrong key index that a faulty state machine has left",
)
.flags(&[YES, flag("dry-run", Kind::Bool, "", "print what is wrong, and write nothing")])
.run(|invocation| Box::pin(machine::repair::run(invocation)));

const EXPECT: Flag =
    flag("expect", Kind::Text, "", "fail unless the active state machine has this digest");

pub const MACHINE: Command = Command::new(
    "machine",
    "<subcommand>",
    "Manages and upgrades the state machine",
)
.group(etcdctl::MAINTENANCE)
.children(&[
    Command::new("new", "<name>", "Creates a state machine project in a new directory")
        .run(|invocation| Box::pin(async move { machine::project::new(&invocation) })),
    Command::new("update", "", "Brings the project in this directory to this release's library")
        .run(|invocation| Box::pin(async move { machine::project::update(&invocation) })),
    TEST,
    Command::new("build", "", "Builds the project in this directory into <name>.wasm")
        .run(|invocation| Box::pin(async move { machine::project::build(&invocation) })),
    DEPLOY,
    Command::new("list", "", "Lists the cluster's state machines")
        .run(|invocation| Box::pin(machine::list(invocation))),
    Command::new("put", "<file> [options]", "Uploads a state machine component")
        .flags(&[BUILT_IN])
        .run(|invocation| Box::pin(machine::put(invocation))),
    Command::new(
        "get",
        "[digest] [options]",
        "Downloads a state machine; by default the active one",
    )
    .flags(&[OUTPUT])
    .run(|invocation| Box::pin(machine::download::get(invocation))),
    Command::new(
        "prepare",
        "<digest> [options]",
        "Waits until every voter can run a state machine, and has ended its dry run",
    )
    .flags(&[
        WITHOUT_MEMBER,
        flag(
            "shadow",
            Kind::Duration,
            "0s",
            "then shadow the active state machine on one member for this long, and compare \
                 results",
        ),
    ])
    .run(|invocation| Box::pin(machine::prepare(invocation))),
    Command::new("activate", "<digest> [options]", "Switches to another state machine")
        .flags(&[EXPECT, WITHOUT_MEMBER])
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
            "force",
            Kind::Bool,
            "",
            "go ahead although a dry run has failed, or that of the migration is not complete",
        ),
        flag("wait", Kind::Bool, "", "wait for the migration to finish, and print its progress"),
    ])
    .run(|invocation| Box::pin(machine::finalise(invocation))),
    REPAIR,
]);
