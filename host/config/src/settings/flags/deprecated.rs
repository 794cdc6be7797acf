//! The flags of etcd 3.4, 3.5 and 3.6 that etcd 3.7 has removed. `settings::deprecated` translates
//! them.

use Kind::{Boolean, Duration, Signed64, Text, Unsigned64};

use super::{Effect, Flag, Kind, Section, flag};

const PROXY: &str = "it tunes etcd's v2 proxy, which Instar does not have";
const V2_API: &str = "Instar does not serve etcd's v2 API";

const fn deprecated(name: &'static str, kind: Kind, effect: Effect) -> Flag {
    Flag { effect, ..flag(name, Section::Deprecated, kind, "", "") }
}

/// A flag whose successor has the same name without the prefix.
macro_rules! experimental {
    ($name:literal, $kind:expr) => {
        deprecated(concat!("experimental-", $name), $kind, Effect::Renamed($name))
    };
}

const fn gate(name: &'static str, gate: &'static str) -> Flag {
    deprecated(name, Boolean, Effect::Gate(gate))
}

const fn without_effect(name: &'static str, kind: Kind, reason: &'static str) -> Flag {
    deprecated(name, kind, Effect::None(reason))
}

/// A flag that switches on a feature that Instar lacks, unless it has the value `off`.
const fn only_off(name: &'static str, kind: Kind, off: &'static str, reason: &'static str) -> Flag {
    Flag { default: off, ..deprecated(name, kind, Effect::OnlyDefault(reason)) }
}

pub(super) static FLAGS: &[Flag] = &[
    experimental!("backend-bbolt-freelist-type", Text),
    experimental!("bootstrap-defrag-threshold-megabytes", Unsigned64),
    experimental!("compact-hash-check-time", Duration),
    experimental!("compaction-batch-limit", Signed64),
    experimental!("compaction-sleep-interval", Duration),
    experimental!("corrupt-check-time", Duration),
    experimental!("distributed-tracing-address", Text),
    experimental!("distributed-tracing-instance-id", Text),
    experimental!("distributed-tracing-sampling-rate", Signed64),
    experimental!("distributed-tracing-service-name", Text),
    experimental!("downgrade-check-time", Duration),
    experimental!("enable-distributed-tracing", Boolean),
    experimental!("max-learners", Unsigned64),
    experimental!("memory-mlock", Boolean),
    experimental!("peer-skip-client-san-verification", Boolean),
    experimental!("snapshot-catchup-entries", Unsigned64),
    experimental!("warning-apply-duration", Duration),
    experimental!("warning-unary-request-duration", Duration),
    experimental!("watch-progress-notify-interval", Duration),
    gate("experimental-compact-hash-check-enabled", "CompactHashCheck"),
    gate("experimental-enable-lease-checkpoint", "LeaseCheckpoint"),
    gate("experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    gate("experimental-initial-corrupt-check", "InitialCorruptCheck"),
    gate("experimental-stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    gate("experimental-txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"),
    deprecated("log-output", Text, Effect::Renamed("log-outputs")),
    flag(
        "debug",
        Section::Deprecated,
        Boolean,
        "false",
        "Same as --log-level=debug, unless --log-level is set.",
    ),
    without_effect("log-package-levels", Text, "--log-level applies to the whole server"),
    without_effect(
        "next-cluster-version-compatible",
        Boolean,
        "it lets etcd 3.4 read the files of etcd 3.5",
    ),
    flag(
        "discovery",
        Section::Deprecated,
        Text,
        "",
        "URL of a v2 discovery service. Ignored with a warning if the member has data or another \
         way to find its peers, and otherwise an error: use --discovery-endpoints and \
         --discovery-token.",
    ),
    without_effect("discovery-proxy", Text, "Instar does not use v2 discovery"),
    only_off("enable-v2", Boolean, "false", V2_API),
    only_off("experimental-enable-v2v3", Text, "", V2_API),
    only_off("proxy", Text, "off", "Instar does not have etcd's v2 proxy"),
    without_effect("proxy-dial-timeout", Unsigned64, PROXY),
    without_effect("proxy-failure-wait", Unsigned64, PROXY),
    without_effect("proxy-read-timeout", Unsigned64, PROXY),
    without_effect("proxy-refresh-interval", Unsigned64, PROXY),
    without_effect("proxy-write-timeout", Unsigned64, PROXY),
];
