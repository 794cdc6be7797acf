//! Instar's own flags that `instarctl init` sets.

use Kind::Boolean;
use Section::{Auth, Clustering, Program};

use super::{Flag, Kind, Section, flag};

pub(super) static FLAGS: &[Flag] = &[
    flag(
        "early-compaction",
        Clustering,
        Boolean,
        "false",
        "Once 80 % of the quota is used, drop the older half of the history, whatever the retention. It \
         does not act if live data takes that share, or if the history is smaller than 1 MiB or than a \
         tenth of the quota. Set it on all members.",
    ),
    flag(
        "require-auth",
        Auth,
        Boolean,
        "false",
        "Turn authentication on before serving clients, and refuse to turn it off. If the user root is \
         missing, it is created without a password, for a client certificate with that name.",
    ),
    flag(
        "paths-from-config-file",
        Program,
        Boolean,
        "false",
        "In a configuration file: the relative paths of flags that end with -file or -dir start at that \
         file's directory, instead of the working directory.",
    ),
];
