//! etcd's flags that have no effect in Instar, each with the reason. They are accepted with a
//! warning.

use Kind::{Boolean, Choice, Duration, Signed64, Text, Unsigned64};
use Section::{Clustering, Features, Member, Monitoring};

use super::{Effect, Flag, Kind, Section, flag};

const OWN_STORAGE: &str = "it tunes etcd's storage engine, which Instar does not use";
const OWN_RAFT: &str = "it tunes etcd's Raft implementation, and Instar has no such setting";
const SOCKETS: &str = "SO_REUSEADDR is always set";
const FALLBACK: &str = "there is no fallback mode";
const PROFILES: &str = "use perf to profile Instar";
const COMPACTION: &str = "compaction steps are log entries of a fixed size";
const DOWNGRADE: &str = "etcd's downgrade procedure does not apply";

const fn without_effect(
    name: &'static str,
    section: Section,
    kind: Kind,
    default: &'static str,
    reason: &'static str,
) -> Flag {
    Flag { effect: Effect::None(reason), ..flag(name, section, kind, default, "") }
}

pub(super) static FLAGS: &[Flag] = &[
    without_effect("initial-election-tick-advance", Member, Boolean, "true", OWN_RAFT),
    without_effect("max-snapshots", Member, Unsigned64, "5", OWN_STORAGE),
    without_effect("max-wals", Member, Unsigned64, "5", OWN_STORAGE),
    without_effect("backend-bbolt-freelist-type", Member, Text, "map", OWN_STORAGE),
    without_effect("backend-batch-interval", Member, Duration, "0s", OWN_STORAGE),
    without_effect("backend-batch-limit", Member, Signed64, "0", OWN_STORAGE),
    without_effect("socket-reuse-address", Member, Boolean, "false", SOCKETS),
    without_effect("raft-read-timeout", Member, Duration, "5s", OWN_RAFT),
    without_effect("raft-write-timeout", Member, Duration, "5s", OWN_RAFT),
    without_effect("discovery-fallback", Clustering, Choice(&["exit", "proxy"]), "exit", FALLBACK),
    without_effect("pre-vote", Clustering, Boolean, "true", OWN_RAFT),
    without_effect("enable-pprof", Monitoring, Boolean, "false", PROFILES),
    without_effect("compaction-batch-limit", Features, Signed64, "1000", COMPACTION),
    without_effect("compaction-sleep-interval", Features, Duration, "10ms", COMPACTION),
    without_effect("downgrade-check-time", Features, Duration, "5s", DOWNGRADE),
];

/// etcd 2 flags that etcd still accepts and ignores. They take no value.
pub(super) const IGNORED: [&str; 15] = [
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "test.coverprofile",
    "test.outputdir",
    "v",
    "vv",
];
