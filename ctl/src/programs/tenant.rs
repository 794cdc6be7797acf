//! The `tenant` commands of instarctl.

use super::etcdctl;
use crate::command_line::{Command, Flag, Kind, flag};
use crate::commands::tenant;

const BYTES: Flag = flag(
    "max-bytes",
    Kind::Text,
    "",
    "size of its live keys and values (a new tenant gets 256MiB)",
);
const HISTORY: Flag = flag(
    "max-history",
    Kind::Text,
    "",
    "size of its versions that await a compaction (a new tenant gets its --max-bytes)",
);
const KEYS: Flag =
    flag("max-keys", Kind::Unsigned, "", "number of its keys (a new tenant gets 100000)");
const LEASES: Flag =
    flag("max-leases", Kind::Unsigned, "", "number of its leases (a new tenant gets 10000)");
const CONNECTIONS: Flag = flag(
    "max-connections",
    Kind::Unsigned,
    "",
    "its connections to each member (a new tenant gets 2000)",
);
const WATCHERS: Flag = flag(
    "max-watchers",
    Kind::Unsigned,
    "",
    "its watchers on each member (a new tenant gets 5000)",
);
const RATE: Flag = flag(
    "max-write-rate",
    Kind::Text,
    "",
    "size of its writes per second through each member (a new tenant gets 8MiB)",
);
const PREFIX: Flag = flag("prefix", Kind::Text, "", "the prefix of its keys; /NAME/ unless given");

pub const TENANT: Command = Command::new(
    "tenant",
    "<subcommand>",
    "Manages tenants, which share the cluster and cannot stop each other",
)
.group(etcdctl::MAINTENANCE)
.examples(&[
    (
        "instarctl tenant create red --max-bytes 400MiB",
        "limit the keys under /red/, and the users with the role red",
    ),
    ("instarctl tenant list", "show what each tenant uses of its limits"),
])
.children(&[
    Command::new(
        "create",
        "<name>",
        "Creates a tenant and its role, and adopts a role and keys that exist",
    )
    .flags(&[PREFIX, BYTES, HISTORY, KEYS, LEASES, CONNECTIONS, WATCHERS, RATE])
    .run(|invocation| Box::pin(tenant::create(invocation))),
    Command::new("set", "<name>", "Changes a tenant's limits")
        .flags(&[BYTES, HISTORY, KEYS, LEASES, CONNECTIONS, WATCHERS, RATE])
        .run(|invocation| Box::pin(tenant::set(invocation))),
    Command::new("list", "[name]", "Shows the tenants' usage and limits")
        .run(|invocation| Box::pin(tenant::list(invocation))),
    Command::new(
        "delete",
        "<name>",
        "Deletes a tenant with its keys, leases and role, in steps; repeat it to resume",
    )
    .flags(&[
        flag(
            "keep-keys",
            Kind::Bool,
            "",
            "only end the limits, and keep the keys, leases and role",
        ),
        flag("yes", Kind::Bool, "", "do not ask for confirmation"),
    ])
    .run(|invocation| Box::pin(tenant::delete(invocation))),
]);
