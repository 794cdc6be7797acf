//! The commands under `instarctl module`.

use super::common::SERVER;
use super::etcdctl;
use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::kv::definitions::CONSISTENCY;
use crate::commands::module::{self, bench, deploy, dev, monitor, procedure, project};

/// The given flags, and those that change a module's settings. A setting that is not named keeps
/// its value.
macro_rules! with_settings {
    ($($flag:expr),* $(,)?) => {
        &[
            $($flag,)*
            flag("config", Kind::Text, "", "file with the module's configuration; - for stdin"),
            flag(
                "include",
                Kind::Repeated,
                "",
                "file or directory that the configuration refers to, such as a schema of `policy`; \
                 repeatable",
            ),
            flag("fuel", Kind::Unsigned, "", "fuel per log entry; 0 for the default of 2 billion"),
            flag(
                "query-fuel",
                Kind::Unsigned,
                "",
                "fuel per page of a query; 0 for the default of 10 billion",
            ),
            flag("memory", Kind::Text, "", "memory, such as 128MiB; 0 for the default of 64MiB"),
            flag("warn-only", Kind::Bool, "", "log what admit would reject, and let it pass"),
            flag(
                "unrestricted-queries",
                Kind::Bool,
                "",
                "let queries read data that their caller may not read",
            ),
            flag(
                "allow-role",
                Kind::Repeated,
                "",
                "let ROLE call and query the module, or with ROLE:PROC1,PROC2 only those \
                 procedures; repeatable, and replaces the current list",
            ),
            flag(
                "mount",
                Kind::Text,
                "",
                "key prefix under which etcd clients call the module, such as /rpc/queue/",
            ),
            flag("unmount", Kind::Bool, "", "remove the module's mount"),
            flag("root-only", Kind::Bool, "", "let only the root role call and query the module"),
        ]
    };
}

pub const OUTPUT: Flag =
    flag("output", Kind::Text, "", "file to write, or - for stdout; by default a new .wasm file")
        .short('o');

const ON_FAILURE: Flag = flag(
    "on-failure",
    Kind::Text,
    "",
    "failure policy: reject, ignore or disable; by default the current policy, or reject",
);

/// Without this flag, `activate` uses the grants given to `put`, or else the module's current
/// grants.
const GRANT: Flag = flag(
    "grant",
    Kind::List,
    "",
    "key prefixes that the module may read and write, and whose changes it receives",
);

const NO_GRANTS: Flag = flag("no-grants", Kind::Bool, "", "take all grants from the module");

const IF_UNCHANGED: Flag = flag(
    "if-settings-version",
    Kind::Text,
    "",
    "fail if somebody has changed the module since `module get --print-config` showed this version",
);

const AS: Flag = flag(
    "as",
    Kind::Text,
    "",
    "name for a separate instance, with its own data, grants and settings",
);

pub const MODULE: Command = Command::new(
    "module",
    "<subcommand>",
    "Develops and manages modules: WebAssembly code that runs in the cluster",
)
.group(etcdctl::MAINTENANCE)
.children(&[
    Command::new("new", "<name> [options]", "Creates a module project in a new directory")
        .flags(&[
            flag("lang", Kind::Text, "rust", "language: rust, go, ts or c"),
            flag("template", Kind::Text, "call", "project template: call, admit or react"),
            flag(
                "sdk",
                Kind::Text,
                "",
                "path of an existing Rust SDK to use instead of a copy in <name>/sdk",
            ),
        ])
        .run(|invocation| Box::pin(async move { project::new(&invocation) })),
    Command::new("test", "[options]", "Runs the tests of the module in this directory")
        .flags(&[SERVER])
        .run(|invocation| Box::pin(async move { project::test(&invocation) })),
    Command::new("build", "", "Builds the module in this directory into <name>.wasm")
        .run(|invocation| Box::pin(async move { project::build(&invocation) })),
    Command::new(
        "dev",
        "[options]",
        "Runs the module in this directory on a temporary server, and reloads it on save",
    )
    .flags(with_settings![
        flag("grant", Kind::List, "", "key prefixes to grant to the module; by default all keys"),
        flag("port", Kind::Unsigned, "2379", "client port on 127.0.0.1; 0 for any free port"),
        ON_FAILURE,
        SERVER,
    ])
    .run(|invocation| Box::pin(dev::dev(invocation))),
    Command::new(
        "deploy",
        "[file] [options]",
        "Builds the module in this directory, then uploads and activates it",
    )
    .examples(&[
        ("instarctl module deploy --grant /limits/ --allow-role apps", "build and deploy"),
        ("instarctl module deploy limiter.wasm", "deploy a file, and keep the grants and settings"),
    ])
    .flags(with_settings![AS, GRANT, ON_FAILURE])
    .run(|invocation| Box::pin(deploy::deploy(invocation))),
    Command::new(
        "install",
        "[name] [options]",
        "Installs, upgrades or reconfigures a standard module",
    )
    .examples(&[
        ("instarctl module install", "list the standard modules"),
        ("instarctl module install policy --grant /config/ --config rules.yaml", "install one"),
        ("instarctl module install queue --mount /rpc/queue/", "let any etcd client call it"),
        ("instarctl module install queue --as mail --config mail.yaml", "install a second queue"),
    ])
    .flags(with_settings![AS, GRANT, ON_FAILURE])
    .run(|invocation| Box::pin(deploy::install(invocation))),
    Command::new("bench", "[file] [options]", "Benchmarks a module on a temporary server")
        .flags(with_settings![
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
        .flags(with_settings![
            flag("digest", Kind::Text, "", "component to activate, if several have this name"),
            GRANT,
            NO_GRANTS,
            ON_FAILURE,
            IF_UNCHANGED,
        ])
        .run(|invocation| Box::pin(module::activate(invocation))),
    Command::new("configure", "<name> [options]", "Changes some of a module's settings")
        .examples(&[
            ("instarctl module configure policy --config rules.yaml --warn-only", "try new rules"),
            ("instarctl module configure policy --warn-only=false", "enforce them"),
            (
                "instarctl module configure queue --allow-role apps:push --allow-role ops",
                "let two roles use it",
            ),
        ])
        .flags(with_settings![IF_UNCHANGED])
        .run(|invocation| Box::pin(module::configure(invocation))),
    Command::new("get", "<name> [options]", "Downloads a module, or prints its configuration")
        .flags(&[
            flag("digest", Kind::Text, "", "component to download; by default the current one"),
            flag("print-config", Kind::Bool, "", "print the configuration instead"),
            OUTPUT,
        ])
        .run(|invocation| Box::pin(module::get(invocation))),
    Command::new("describe", "<name>", "Lists a module's procedures")
        .run(|invocation| Box::pin(procedure::describe(invocation))),
    Command::new("rows", "<name> [options]", "Shows a module's private rows and timers")
        .flags(&[
            flag("prefix", Kind::Text, "", "only the rows and timers that begin so"),
            flag("limit", Kind::Unsigned, "100", "most rows and timers in the page, up to 1000"),
            flag("page", Kind::Text, "", "token that the page before has printed"),
        ])
        .run(|invocation| Box::pin(module::repair::rows(invocation))),
    Command::new(
        "rollback",
        "<name> [options]",
        "Restores a module's previous version and its settings",
    )
    .flags(&[
        flag("yes", Kind::Bool, "", "do not ask for confirmation after a migration").short('y')
    ])
    .run(|invocation| Box::pin(module::repair::rollback(invocation))),
    Command::new("acknowledge", "<name>", "Clears the record of a module's missed reactions")
        .run(|invocation| Box::pin(module::repair::acknowledge(invocation))),
    Command::new("release", "<prefix>", "Allows ordinary keys under a prefix that was a mount")
        .run(|invocation| Box::pin(module::repair::release(invocation))),
    Command::new("disable", "<name>", "Disables a module, and keeps its private data")
        .run(|invocation| Box::pin(module::disable(invocation))),
    Command::new("remove", "<name>", "Removes a disabled module and its private data")
        .run(|invocation| Box::pin(module::remove(invocation))),
    Command::new(
        "call",
        "<name> <procedure> [argument]",
        "Calls a module's procedure; the argument can also be read from stdin",
    )
    .flags(&[flag(
        "request-id",
        Kind::Text,
        "",
        "unique ID of the call; a repeat gets the first result, and is not applied again",
    )])
    .examples(&[
        (r#"instarctl module call counter add '{"key":"/counters/a"}'"#, "print the result"),
        (
            r#"instarctl module call counter add '{"key":"/counters/a"}' -w json"#,
            "print it as JSON: other text as a string, binary data as {\"base64\":\"...\"}",
        ),
    ])
    .run(|invocation| Box::pin(procedure::call(invocation))),
    Command::new(
        "query",
        "<name> <procedure> [argument] [options]",
        "Runs a module's read-only procedure, and prints each page of the result",
    )
    .flags(&[
        CONSISTENCY,
        flag("rev", Kind::Integer, "", "read keys at this revision"),
        flag("pages", Kind::Unsigned, "", "stop after this many pages; 0 for all"),
        flag("page-token", Kind::Text, "", "continue a query that stopped because of --pages"),
    ])
    .run(|invocation| Box::pin(procedure::query(invocation))),
]);
