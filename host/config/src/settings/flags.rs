//! The flag table, which drives parsing, environment variables, `--help` and docs/flags.md.
//!
//! Names, defaults and types match etcd (server/etcdmain/help.go, server/embed/config.go).
//! Discovery flags are in `discovery`, TLS flags in `security`, those of the archive in `archive`,
//! flags without effect in `unused`, and those of older etcd versions in `deprecated`.

mod archive;
mod deprecated;
mod discovery;
mod metrics;
mod production;
mod section;
mod security;
mod takeover;
mod unused;
mod upgrades;

pub(super) use self::section::Section;
use super::value::{Kind, Value, ValueError};

/// The effect of setting a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// As its help describes.
    Supported,
    /// Only a warning, with this reason.
    None(&'static str),
    /// Sets the flag with this name.
    Renamed(&'static str),
    /// Sets this feature gate.
    Gate(&'static str),
    /// Only the default is supported, for this reason.
    OnlyDefault(&'static str),
}

/// One flag.
#[derive(Debug)]
pub(super) struct Flag {
    /// Without dashes.
    pub(super) name: &'static str,
    pub(super) section: Section,
    pub(super) kind: Kind,
    /// In command line syntax. Empty if the default depends on other flags.
    pub(super) default: &'static str,
    /// What the help shows in place of an empty `default`.
    pub(super) shown_default: &'static str,
    /// One paragraph of help. Empty unless the effect is `Supported`.
    pub(super) help: &'static str,
    pub(super) effect: Effect,
}

impl Flag {
    /// `ETCD_` and the name in capitals, with underscores for dashes.
    pub(super) fn environment_variable(&self) -> String {
        format!("ETCD_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }

    /// The help text.
    pub(super) fn documentation(&self) -> String {
        match self.effect {
            Effect::Supported => self.help.to_owned(),
            Effect::None(reason) => format!("Ignored with a warning: {reason}."),
            Effect::Renamed(name) => format!("Same as --{name}, unless that is set."),
            Effect::Gate(gate) => format!("Sets the gate {gate}, unless --feature-gates names it."),
            Effect::OnlyDefault(reason) => format!(
                "{reason}. Any value but the default is an error as a flag, and is ignored with a \
                 warning as a variable or in a file."
            ),
        }
    }

    /// The default that the help shows.
    pub(super) fn documented_default(&self) -> &'static str {
        if self.default.is_empty() { self.shown_default } else { self.default }
    }

    pub(super) fn parse(&self, text: &str) -> Result<Value, ValueError> {
        self.kind.parse(text)
    }
}

/// All flags.
pub(super) fn all() -> impl Iterator<Item = &'static Flag> {
    [
        FLAGS,
        upgrades::FLAGS,
        takeover::FLAGS,
        production::FLAGS,
        metrics::FLAGS,
        discovery::FLAGS,
        security::FLAGS,
        archive::FLAGS,
        unused::FLAGS,
        deprecated::FLAGS,
    ]
    .into_iter()
    .flatten()
}

/// Looks up a flag by name, without dashes. "Finalize" matches too, because the cluster would otherwise
/// ignore a hold, and take a step that cannot be undone.
pub(super) fn find(name: &str) -> Option<&'static Flag> {
    let name = name.replace("finalize", "finalise");
    all().find(|flag| flag.name == name)
}

/// Whether this is an etcd 2 flag that etcd accepts and ignores.
pub(super) fn is_ignored(name: &str) -> bool {
    unused::IGNORED.contains(&name)
}

const fn flag(
    name: &'static str,
    section: Section,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag { name, section, kind, default, shown_default: "", help, effect: Effect::Supported }
}

use Kind::{
    Boolean, Choice, Duration, FeatureGates, LogLevel, Origins, Signed64, Text, Unsigned32,
    Unsigned64, Urls,
};
use Section::{
    Auth, Clustering, Features, Logging, Member, Monitoring, Program, Security, Tracing, Unsafe,
};

pub(super) const DEFAULT_NAME: &str = "default";

pub(super) static FLAGS: &[Flag] = &[
    flag(
        "name",
        Member,
        Text,
        DEFAULT_NAME,
        "Human-readable name of this member, as it appears in --initial-cluster.",
    ),
    Flag {
        shown_default: "${name}.etcd",
        ..flag(
            "data-dir",
            Member,
            Text,
            "",
            "Path to the data directory. Only one server can use it at a time.",
        )
    },
    flag(
        "ephemeral",
        Member,
        Boolean,
        "false",
        "Run a single member for a test suite. Its data is in a temporary directory that is \
         deleted when it stops. It listens on free ports unless URLs are given, logs only \
         warnings, and prints its client URL to standard output once it is ready.",
    ),
    flag(
        "wal-dir",
        Member,
        Text,
        "",
        "Dedicated directory for the Raft log, such as on a separate disk. An existing log is \
         moved there at startup, and later starts find it even without this flag. By default the \
         log is in the data directory.",
    ),
    flag(
        "machine-cache-dir",
        Member,
        Text,
        "",
        "Cache directory for compiled state machines and modules, which members on one host can \
         share, so that each is compiled once. Anyone who can write to it can run code as this \
         server. By default the cache is in the data directory, and the built-in state machine is \
         also cached in ~/.cache/instar.",
    ),
    flag(
        "cache-bytes",
        Member,
        Kind::Size,
        "0",
        "Total size, such as 64MiB, of the caches for the database, the Raft log and watch events. At \
         least 8 MiB. 0 means 12 MiB for a small store, and for a large one up to 39 MiB, or \
         less under a low memory limit.",
    ),
    flag(
        "memory-limit-bytes",
        Member,
        Kind::Size,
        "0",
        "The memory, such as 512MiB, for which the server sizes its caches and the requests and \
         responses in flight. It does not enforce it. 0 means the container's (cgroup's) limit.",
    ),
    flag(
        "client-threads",
        Member,
        Unsigned64,
        "0",
        "Number of threads that serve clients, up to 32. 0 means one per CPU that the container \
         (cgroup) may use, up to 16, or fewer under low limits on memory or open files.",
    ),
    flag(
        "client-limits",
        Member,
        Text,
        "",
        "Comma-separated weights and rate limits of users, roles, and clients as `instarctl top` \
         names them, such as 'user:api:weight=400,role:batch:rate=50,10.0.4.7:rate=5'. Under \
         overload, clients get shares in proportion to their weights, by default 100. A rate is in \
         requests per second, for each client on this member; further requests wait.",
    ),
    flag(
        "snapshot-count",
        Member,
        Unsigned64,
        "10000",
        "Number of committed entries after which a snapshot is taken and the log before it is \
         purged. 0 selects the default. Large entries cause a snapshot earlier, after 16 MiB.",
    ),
    flag(
        "heartbeat-interval",
        Member,
        Unsigned32,
        "100",
        "Time (in milliseconds) between the leader's heartbeats.",
    ),
    flag(
        "election-timeout",
        Member,
        Unsigned32,
        "1000",
        "Time (in milliseconds) without a leader after which a member starts an election. At \
         least 5 times the heartbeat interval, and at most 50000.",
    ),
    flag(
        "listen-peer-urls",
        Member,
        Urls,
        "http://localhost:2380",
        "Comma-separated URLs to listen on for peer traffic: http:// with an IP address or \
         localhost, or unix:// with a socket path. Use https:// and unixs:// for TLS.",
    ),
    flag(
        "listen-client-urls",
        Member,
        Urls,
        "http://localhost:2379",
        "Comma-separated URLs to listen on for client traffic (gRPC and HTTP on the same port): \
         http:// with an IP address or localhost, or unix:// with a socket path. Use https:// \
         and unixs:// for TLS.",
    ),
    flag(
        "listen-client-http-urls",
        Member,
        Urls,
        "",
        "Comma-separated URLs to listen on for HTTP only. If set, --listen-client-urls serves \
         only gRPC.",
    ),
    flag(
        "quota-backend-bytes",
        Member,
        Kind::SignedSize,
        "0",
        "Database size, such as 8GiB, above which only reads and deletes are accepted. 0 means 2 \
         GiB, and a negative value means no limit.",
    ),
    flag(
        "max-txn-ops",
        Member,
        Unsigned64,
        "128",
        "Maximum number of operations in one list of a transaction.",
    ),
    flag(
        "max-request-bytes",
        Member,
        Kind::Size,
        "1572864",
        "Maximum size of a client request, such as 10MiB. More than 66060288 (63 MiB) counts as that.",
    ),
    Flag {
        shown_default: "4294967295",
        ..flag(
            "max-concurrent-streams",
            Member,
            Unsigned32,
            "4294967295",
            "Maximum number of concurrent calls on one client connection. 0 selects the default. \
             The effective limit is at most 65536.",
        )
    },
    flag(
        "grpc-keepalive-min-time",
        Member,
        Duration,
        "5s",
        "Minimum interval between a client's pings. A connection that pings more often is \
         closed, unless its port serves both gRPC and HTTP with TLS, as in etcd. 0 selects gRPC's \
         default of 5m.",
    ),
    flag(
        "grpc-keepalive-interval",
        Member,
        Duration,
        "2h",
        "Idle time after which the server pings a client. 0 selects gRPC's default of 2h.",
    ),
    flag(
        "grpc-keepalive-timeout",
        Member,
        Duration,
        "20s",
        "Time to wait for the response to a ping before closing the connection. 0 selects gRPC's \
         default of 20s.",
    ),
    flag(
        "socket-reuse-port",
        Member,
        Boolean,
        "false",
        "Set SO_REUSEPORT, so that other servers with this option can listen on the same ports. \
         The kernel distributes connections among them.",
    ),
    flag("enable-grpc-gateway", Member, Boolean, "true", "Serve the JSON gateway, under /v3/."),
    flag(
        "console",
        Member,
        Choice(&["auto", "on", "off", ""]),
        "auto",
        "Where to serve the web console, under /ui/: 'auto' on client listeners with a loopback \
         address, 'on' on all client listeners, or 'off'.",
    ),
    flag(
        "console-read-only",
        Member,
        Boolean,
        "false",
        "Reject changes that are made through the web console. It does not restrict gRPC or the \
         JSON gateway, and backups stay allowed.",
    ),
    flag(
        "memory-mlock",
        Member,
        Boolean,
        "false",
        "Lock the process's memory so that it is never swapped. Requires an unlimited memlock \
         limit: `ulimit -l unlimited`, or LimitMEMLOCK=infinity in a systemd unit.",
    ),
    flag(
        "feature-gates",
        Member,
        FeatureGates,
        "",
        "Comma-separated name=true or name=false pairs. If the flag is repeated, all of its pairs \
         apply. Three of etcd's gates have an effect. \
         InitialCorruptCheck=true: the member compares HashKV with its peers before serving, and \
         exits on a mismatch. CompactHashCheck=true: the leader compares HashKV after \
         compactions. SetMemberLocalAddr=true: the member connects to peers from the first IP \
         address in --initial-advertise-peer-urls that is neither loopback nor 0.0.0.0. The \
         other gates are always on or do not apply, and are ignored with a warning.",
    ),
    flag(
        "initial-advertise-peer-urls",
        Clustering,
        Urls,
        "http://localhost:2380",
        "This member's peer URLs to advertise to the cluster. They must match its entry in \
         --initial-cluster.",
    ),
    Flag {
        shown_default: "${name}=${initial-advertise-peer-urls}",
        ..flag(
            "initial-cluster",
            Clustering,
            Text,
            "",
            "The members of a new cluster, as comma-separated name=peer-url pairs; repeat a name \
             for several URLs. Use the same value on every member. A member that joins a running \
             cluster lists that cluster's members.",
        )
    },
    flag(
        "initial-cluster-state",
        Clustering,
        Choice(&["new", "existing"]),
        "new",
        "'new' to bootstrap a cluster, or 'existing' for a member that was added to a running \
         one. Ignored if the member has data.",
    ),
    flag(
        "initial-cluster-token",
        Clustering,
        Text,
        "etcd-cluster",
        "Token from which the cluster and member IDs are derived. Clusters with different tokens \
         reject each other, even with the same URLs.",
    ),
    flag(
        "strict-reconfig-check",
        Clustering,
        Boolean,
        "true",
        "Reject membership changes that would risk losing the quorum.",
    ),
    flag(
        "max-learners",
        Clustering,
        Unsigned64,
        "1",
        "Maximum number of learners in the cluster. Replicas do not count.",
    ),
    flag(
        "zone",
        Clustering,
        Text,
        "",
        "This member's site or availability zone. A member that needs a snapshot prefers a source \
         in its zone, and `instarctl doctor` reports which zone the quorum depends on.",
    ),
    flag(
        "leader-priority",
        Clustering,
        Text,
        "0",
        "The leader hands over to a healthy voter of higher priority. A number, or comma-separated \
         zone=number pairs, of which --zone selects one; other zones get 0. After `move-leader`, \
         priorities are ignored for 10 minutes.",
    ),
    flag(
        "auto-join",
        Clustering,
        Boolean,
        "false",
        "Without usable data, join the cluster of --initial-cluster in place of the member with \
         this name, or as a new one. Found it only if all those members answer, and nothing says \
         that it exists, such as --initial-cluster-state=existing. Set it on all members.",
    ),
    flag(
        "auto-join-replace-only",
        Clustering,
        Boolean,
        "false",
        "With --auto-join, replace members but never add one. Set it on all members.",
    ),
    flag(
        "auto-join-new-address-delay",
        Clustering,
        Text,
        "5m",
        "With --auto-join, how long a member must be absent before one with its name and another \
         peer URL replaces it: a duration, or 'never'. Set it on all members.",
    ),
    flag(
        "auto-join-replica",
        Clustering,
        Boolean,
        "false",
        "With --auto-join, be added only as a replica, and never found a cluster.",
    ),
    flag(
        "force-new-cluster",
        Clustering,
        Boolean,
        "false",
        "Start as the only member of the cluster, removing all others. Use it once, after the \
         quorum is permanently lost. Ignored while enough members answer for a quorum.",
    ),
    flag(
        "advertise-client-urls",
        Clustering,
        Urls,
        "http://localhost:2379",
        "This member's client URLs to advertise. Required when --listen-client-urls is set.",
    ),
    flag(
        "auto-compaction-mode",
        Clustering,
        Choice(&["periodic", "revision", ""]),
        "periodic",
        "How to interpret --auto-compaction-retention: 'periodic' as a duration (in hours if it \
         has no unit), 'revision' as a number of revisions.",
    ),
    flag(
        "auto-compaction-retention",
        Clustering,
        Text,
        "0",
        "How much history auto-compaction keeps: a duration such as 12 (hours), 90m or 1h30m, or \
         a number of revisions. 0 disables it.",
    ),
    flag(
        "cors",
        Security,
        Origins,
        "",
        "Comma-separated origins of other web pages that may call this member, such as \
         https://host or http://host:port, or * for any.",
    ),
    flag(
        "host-whitelist",
        Security,
        Text,
        "*",
        "Comma-separated host names accepted in HTTP requests without TLS. Empty or * allows any. \
         Whatever the value, the web console, and a browser on a loopback port, may use only IP \
         addresses, localhost, the hosts of --advertise-client-urls and the names listed here.",
    ),
    flag(
        "auth-token",
        Auth,
        Text,
        "simple",
        "Type of authentication token: 'simple', or \
         'jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m' with PEM keys. A member with \
         only the public key verifies tokens, but cannot issue them.",
    ),
    flag(
        "bcrypt-cost",
        Auth,
        Unsigned64,
        "10",
        "Cost of bcrypt password hashes, from 4 to 31. Each step doubles the CPU time.",
    ),
    flag(
        "auth-token-ttl",
        Auth,
        Unsigned64,
        "300",
        "Seconds after which an unused simple token expires. 0 selects the default.",
    ),
    flag(
        "metrics",
        Monitoring,
        Text,
        "basic",
        "Level of detail of the metrics. 'extensive' adds a latency histogram per gRPC method.",
    ),
    flag(
        "listen-metrics-urls",
        Monitoring,
        Urls,
        "",
        "Comma-separated URLs to listen on for /metrics and health checks only. https:// uses \
         the client TLS settings.",
    ),
    flag(
        "logger",
        Logging,
        Choice(&["zap", "capnslog"]),
        "zap",
        "Only 'zap' is supported. 'capnslog' of etcd 3.4 is ignored with a warning.",
    ),
    flag(
        "log-outputs",
        Logging,
        Text,
        "default",
        "Comma-separated log targets: 'stderr', 'stdout', 'default' (stderr), 'systemd/journal' \
         (also stderr, which systemd forwards to the journal), or the path of a file to append \
         to.",
    ),
    flag(
        "log-level",
        Logging,
        LogLevel,
        "info",
        "Minimum log level: debug, info, warn, error, panic or fatal.",
    ),
    flag(
        "log-format",
        Logging,
        Choice(&["json", "console", ""]),
        "json",
        "Log format: json or console.",
    ),
    flag(
        "enable-log-rotation",
        Logging,
        Boolean,
        "false",
        "Rotate the log file by size. --log-outputs must name exactly one file.",
    ),
    flag(
        "log-rotation-config-json",
        Logging,
        Text,
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        "Settings for --enable-log-rotation. The file is rotated at 'maxsize' MiB. At most \
         'maxbackups' rotated files are kept, for 'maxage' days (0 means no limit), and \
         'compress' gzips them. Timestamps in file names are always UTC.",
    ),
    flag(
        "warning-unary-request-duration",
        Logging,
        Duration,
        "300ms",
        "Log a warning for a unary request that takes longer than this.",
    ),
    flag("request-log", Logging, Text, "", "Write one JSON line per client request to this file."),
    flag(
        "request-log-prefix",
        Logging,
        Text,
        "",
        "Log only requests for keys with this prefix to --request-log.",
    ),
    flag(
        "request-log-client",
        Logging,
        Text,
        "",
        "Log only the requests of this user to --request-log. A client without a user is named as \
         in `instarctl top`.",
    ),
    flag("request-log-writes-only", Logging, Boolean, "false", "Log only writes to --request-log."),
    flag(
        "request-log-rotation-json",
        Logging,
        Text,
        r#"{"maxsize": 100, "maxbackups": 10}"#,
        "When --request-log is rotated, in the format of --log-rotation-config-json.",
    ),
    flag(
        "enable-distributed-tracing",
        Tracing,
        Boolean,
        "false",
        "Send a span for each sampled gRPC request to an OpenTelemetry collector, using OTLP \
         over gRPC.",
    ),
    flag(
        "distributed-tracing-address",
        Tracing,
        Text,
        "localhost:4317",
        "Host and port of the OpenTelemetry collector. The connection does not use TLS.",
    ),
    flag(
        "distributed-tracing-service-name",
        Tracing,
        Text,
        "etcd",
        "Service name in traces. Use the same on all members.",
    ),
    flag(
        "distributed-tracing-instance-id",
        Tracing,
        Text,
        "",
        "Instance ID in traces. It must be unique to each member.",
    ),
    flag(
        "distributed-tracing-sampling-rate",
        Tracing,
        Signed64,
        "0",
        "Number of requests to sample per million. A request that is part of a client's trace \
         follows that trace's sampling decision instead.",
    ),
    flag(
        "watch-progress-notify-interval",
        Features,
        Duration,
        "10m",
        "Interval between progress notifications for watchers that request them.",
    ),
    flag(
        "corrupt-check-time",
        Features,
        Duration,
        "0s",
        "Interval at which the leader compares HashKV of all members, and raises the CORRUPT \
         alarm on a mismatch. 0 disables it. Page checksums and state digests are always \
         checked.",
    ),
    flag(
        "compact-hash-check-time",
        Features,
        Duration,
        "1m",
        "With the CompactHashCheck gate: interval at which the leader checks for a finished \
         compaction, and then compares HashKV of all members.",
    ),
    flag(
        "warning-apply-duration",
        Features,
        Duration,
        "100ms",
        "Log a warning for, and count, entries that take longer than this to apply.",
    ),
    flag(
        "auto-disarm",
        Features,
        Boolean,
        "false",
        "Defragment and clear the NOSPACE alarm once deletes and compaction have left a fifth of \
         the quota free.",
    ),
    flag(
        "auto-defrag",
        Features,
        Boolean,
        "true",
        "Defragment in the background when the state file has much space that new writes will not \
         reuse soon.",
    ),
    flag(
        "bootstrap-defrag-threshold-megabytes",
        Features,
        Unsigned64,
        "0",
        "Defragment at startup if that would free at least this many MiB. 0 disables it. Clients \
         are served during the defragmentation.",
    ),
    flag(
        "snapshot-catchup-entries",
        Features,
        Unsigned64,
        "5000",
        "Number of entries to keep in the log after a snapshot, for slightly lagging followers. \
         0 selects the default. Unless this flag is set, at most 128 MiB of entries are kept.",
    ),
    flag(
        "unsafe-no-fsync",
        Unsafe,
        Boolean,
        "false",
        "Do not fsync the Raft log. For tests only: a power loss can lose acknowledged writes \
         and leave members inconsistent.",
    ),
    flag(
        "config-file",
        Program,
        Text,
        "",
        "Path to a YAML or JSON file with flag names as keys. If set, etcd's other flags and their \
         variables are ignored, and Instar's own apply. A duration is a string such as '5s', or an integer of \
         nanoseconds.",
    ),
    flag(
        "test-module",
        Program,
        Text,
        "",
        "Instead of starting a server, run the module in this file for test requests from \
         standard input. Used by `instarctl module test`.",
    ),
    flag(
        "test-machine",
        Program,
        Text,
        "",
        "Instead of starting a server, run the conformance checks on the state machine in this \
         file, with options from standard input. Used by `instarctl machine test`.",
    ),
    flag(
        "rehearse",
        Program,
        Boolean,
        "false",
        "Instead of starting a server, rehearse a take-over, with options from standard input. Used \
         by `instarctl rehearse`.",
    ),
    flag(
        "replay-archive",
        Program,
        Boolean,
        "false",
        "Instead of starting a server, replay an archive, with options from standard input. Used \
         by `instarctl archive export` and `verify`.",
    ),
    flag(
        "precompile",
        Program,
        Boolean,
        "false",
        "Instead of starting a server, compile the built-in state machine and the standard modules \
         to instar.cwasm and instar.modules next to this executable, so that no first start has to.",
    ),
    flag(
        "check-host",
        Program,
        Boolean,
        "false",
        "Instead of starting a server, check that this process may reserve memory and run compiled \
         code, as every start does. Used by `instarctl doctor`.",
    ),
    flag("version", Program, Boolean, "false", "Print the version and exit."),
    flag("help", Program, Boolean, "false", "Print this help and exit; -h is the same."),
];
