//! Tests of settings that were written for etcd 3.4, 3.5 and 3.6.

use super::super::flags::Effect;
use super::super::value::Kind;
use super::*;

/// The flags of etcd 3.4.45, 3.5.37 and 3.6.18 that 3.7 lacks (etcdmain/config.go,
/// embed/config.go).
const REMOVED_FLAGS: &str = "\
    debug discovery discovery-proxy enable-v2 experimental-backend-bbolt-freelist-type \
    experimental-bootstrap-defrag-threshold-megabytes experimental-compact-hash-check-enabled \
    experimental-compact-hash-check-time experimental-compaction-batch-limit \
    experimental-compaction-sleep-interval experimental-corrupt-check-time \
    experimental-distributed-tracing-address experimental-distributed-tracing-instance-id \
    experimental-distributed-tracing-sampling-rate \
    experimental-distributed-tracing-service-name experimental-downgrade-check-time \
    experimental-enable-distributed-tracing experimental-enable-lease-checkpoint \
    experimental-enable-lease-checkpoint-persist experimental-enable-v2v3 \
    experimental-initial-corrupt-check experimental-memory-mlock \
    experimental-peer-skip-client-san-verification experimental-snapshot-catchup-entries \
    experimental-stop-grpc-service-on-defrag experimental-txn-mode-write-with-shared-buffer \
    experimental-warning-apply-duration experimental-warning-unary-request-duration \
    experimental-watch-progress-notify-interval log-output log-package-levels \
    next-cluster-version-compatible proxy proxy-dial-timeout proxy-failure-wait \
    proxy-read-timeout proxy-refresh-interval proxy-write-timeout";

/// The configurations that one setting produces as a flag, as a variable and as a key.
fn in_every_form(name: &str, value: &str) -> [Result<Invocation, ConfigError>; 3] {
    let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
    [
        read(&[&format!("--{name}={value}")], &[]),
        read(&[], &[(&variable, value)]),
        from_file(format!("{name}: {value}")),
    ]
}

fn deprecation(config: &Config) -> Option<(&str, bool)> {
    config.notices.iter().find_map(|notice| match notice {
        Notice::Deprecated { flag, is_overridden, .. } => Some((*flag, *is_overridden)),
        _ => None,
    })
}

#[test]
fn every_removed_flag_is_in_the_table() {
    for name in REMOVED_FLAGS.split_whitespace() {
        assert!(flags::find(name).is_some(), "{name}");
    }
}

#[test]
fn old_names_act_as_their_successors_in_every_form() {
    for flag in flags::all() {
        let value = match flag.kind {
            Kind::Boolean if flag.name.ends_with("persist") => "false",
            Kind::Boolean => "true",
            Kind::Duration => "7s",
            _ => "7",
        };
        let (value, successor) = match flag.effect {
            Effect::Renamed("log-outputs") => ("stdout", "--log-outputs=stdout".to_owned()),
            Effect::Renamed(name) => {
                assert_eq!(flags::find(name).map(|it| it.kind), Some(flag.kind), "{name}");
                (value, format!("--{name}={value}"))
            }
            Effect::Gate(gate) => (value, format!("--feature-gates={gate}={value}")),
            _ => continue,
        };
        let expected = Config { notices: Vec::new(), ..config(&[&successor]) };
        for config in in_every_form(flag.name, value).map(served) {
            assert_eq!(deprecation(&config), Some((flag.name, false)));
            assert_eq!(Config { notices: Vec::new(), ..config }, expected, "{}", flag.name);
        }
    }
    let key = served(from_file("experimental-snapshot-catch-up-entries: 7"));
    assert_eq!(key.maintenance.kept_entries, 7);
    assert!(in_every_form("debug", "true").map(served).iter().all(|config| {
        config.log.level == LogLevel::Debug && deprecation(config) == Some(("debug", false))
    }));
    assert_eq!(served(read(&[], &[("ETCD_DEBUG", "yes")])).log.level, LogLevel::Info);
}

#[test]
fn new_name_wins() {
    let (old, new) = ("--experimental-corrupt-check-time=1s", "--corrupt-check-time=2s");
    for config in [
        read(&[old, new], &[]),
        read(&[new, old], &[]),
        read(&[old], &[("ETCD_CORRUPT_CHECK_TIME", "2s")]),
        read(&[new], &[("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1s")]),
        from_file("corrupt-check-time: 2s\nexperimental-corrupt-check-time: 1s"),
    ]
    .map(served)
    {
        assert_eq!(config.maintenance.hash_checks.periodic, Some(Duration::from_secs(2)));
        assert_eq!(deprecation(&config), Some(("experimental-corrupt-check-time", true)));
    }
    let checks = config(&[
        "--feature-gates=InitialCorruptCheck=false",
        "--experimental-initial-corrupt-check",
        "--experimental-compact-hash-check-enabled",
    ]);
    let checks = checks.maintenance.hash_checks;
    assert!(!checks.at_start && checks.after_compaction.is_some(), "{checks:?}");
    assert_eq!(config(&["--debug", "--log-level=warn"]).log.level, LogLevel::Warn);
}

/// Talos writes one flag per gate.
#[test]
fn repeated_feature_gates_accumulate() {
    let gates =
        ["--feature-gates=InitialCorruptCheck=true", "--feature-gates=CompactHashCheck=true"];
    let checks = config(&gates).maintenance.hash_checks;
    assert!(checks.at_start && checks.after_compaction.is_some(), "{checks:?}");
}

#[test]
fn obsolete_values_cause_only_a_warning() {
    for (name, value) in [
        ("enable-v2", "false"),
        ("proxy", "off"),
        ("proxy-failure-wait", "5000"),
        ("logger", "capnslog"),
        ("log-package-levels", "etcdmain=DEBUG"),
    ] {
        for config in in_every_form(name, value).map(served) {
            let warns =
                |it: &Notice| matches!(it, Notice::WithoutEffect { flag, .. } if *flag == name);
            assert!(config.notices.iter().any(warns), "{name}: {:?}", config.notices);
        }
    }
    let empty = ["--experimental-enable-v2v3=", "--discovery=", "--auto-compaction-mode="];
    assert_eq!(config(&empty).discovery, None);
    assert_eq!(config(&["--discovery-fallback=proxy"]).discovery, None);
}

#[test]
fn v2_features_are_rejected_only_as_flags() {
    for (name, value) in [("enable-v2", "true"), ("proxy", "on"), ("experimental-enable-v2v3", "a")]
    {
        let [flag, variable, key] = in_every_form(name, value);
        assert!(matches!(flag, Err(ConfigError::RemovedFeature { flag, .. }) if flag == name));
        for config in [variable, key].map(served) {
            let warns = |notice: &Notice| matches!(notice, Notice::WithoutEffect { .. });
            assert!(config.notices.iter().any(warns), "{name}: {:?}", config.notices);
        }
    }
    assert_eq!(rejection(&["--experimental-name=a"]).1, 2);
}

#[test]
fn bootstrap_flags_are_ignored_by_a_member_with_data() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = format!("--data-dir={}", directory.path().display());
    let flags = ["--discovery=http://127.0.0.1:1/a", "--initial-cluster=other=http://127.0.0.1:1"];
    std::fs::create_dir_all(directory.path().join("member/snap")).unwrap();
    assert_eq!(read(&[&data_dir, flags[0]], &[]), Err(ConfigError::V2Discovery));
    assert!(matches!(read(&[&data_dir, flags[1]], &[]), Err(ConfigError::LocalName { .. })));
    std::fs::create_dir(directory.path().join("member/wal")).unwrap();
    std::fs::write(directory.path().join("member/wal/0-0.wal"), "").unwrap();
    for flag in flags {
        let config = config(&[&data_dir, flag]);
        assert!(!config.initial_cluster_is_given, "{flag}");
        assert!(matches!(config.notices[..], [Notice::WithoutEffect { .. }]), "{flag}");
    }
}
