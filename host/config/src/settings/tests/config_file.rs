//! Tests of the configuration file.

use super::*;

#[test]
fn upgrade_is_held_in_either_spelling() {
    assert_eq!(config(&[]).auto_finalise_delay, Some(crate::release::DEFAULT_DELAY));
    for held in [
        read(&["--auto-finalise-delay=never"], &[]),
        read(&["--auto-finalize-delay=never"], &[]),
        read(&[], &[("ETCD_AUTO_FINALIZE_DELAY", "never")]),
        from_file("auto-finalize-delay: never"),
    ] {
        assert!(
            matches!(&held, Ok(Invocation::Serve(it)) if it.auto_finalise_delay.is_none()),
            "{held:?}"
        );
    }
}

#[test]
fn config_file_replaces_the_flags() {
    let text = "name: 'a'\ndata-dir:\nheartbeat-interval: 50\nlisten-client-urls: http://127.0.0.1:1\n\
                grpc-keepalive-min-time: 7000000000\nlog-outputs: [stdout, stderr]\nlogger: zap\n\
                initial-advertise-peer-urls: http://127.0.0.1:2\ninitial-cluster:\nquota-backend-bytes: -1\n\
                enable-grpc-gateway: false\nproxy: 'off'\nmax-wals: 9\ndiscovery-fallback: proxy\n\
                peer-transport-security:\n  cert-file:\n  client-cert-auth: false\n  strange: 1\n";
    let Ok(Invocation::Serve(config)) = from_file(text) else { panic!("{:?}", from_file(text)) };
    assert_eq!((config.name.as_str(), config.data_dir), ("a", PathBuf::from("a.etcd")));
    assert_eq!((config.heartbeat_interval_ms, config.quota_backend_bytes), (50, -1));
    assert_eq!(config.grpc.keepalive_min_time, Duration::from_secs(7));
    assert_eq!(config.log.outputs, [LogOutput::Stderr, LogOutput::Stdout]);
    assert!(!config.http.gateway);
    let unknown = |key: &str| Notice::UnknownKey { key: key.to_owned() };
    for key in ["discovery-fallback", "peer-strange"] {
        assert!(config.notices.contains(&unknown(key)), "{key}: {:?}", config.notices);
    }
    let text = "discovery-config:\n  token: t\n  client:\n    endpoints: [a:1]\n    dial-timeout: 1000\n    \
                secure: {cacert: c}\n    auth: {username: u, password: p}\n";
    let Ok(Invocation::Serve(config)) = from_file(text) else { panic!("{:?}", from_file(text)) };
    let Some(Discovery::Registry(registry)) = &config.discovery else { panic!("{config:?}") };
    assert_eq!((registry.token.as_str(), registry.tls.cacert.as_str()), ("t", "c"));
    assert_eq!(registry.dial_timeout, Duration::from_micros(1));
    assert_eq!(registry.credentials.as_ref().expect("a user").user, "u");
    // JSON is valid YAML, and an empty file has no keys.
    assert!(from_file(r#"{"name": "a", "log-level": "warn"}"#).is_ok());
    assert!(from_file("").is_ok() && from_file("# nothing\n").is_ok());
}

/// etcd accepts all of these files.
#[test]
fn config_file_accepts_go_yaml_variants() {
    for text in [
        "name: b\nname: a\nsnapshot-count: 8",
        "NAME: a\nSnapshot-Count: 8",
        "name: a\nsnapshot-count: 8\n---\nname: b",
        "name: a\nsnapshot-count: 8.0",
        "name: a\nsnapshot-count: 010",
        "name: a\nsnapshot-count: 8\ngrpc-keepalive-min-time: 5e9\nlog-level: INFO\nmetrics: ''",
    ] {
        let read = from_file(text);
        let Ok(Invocation::Serve(config)) = read else { panic!("{text}: {read:?}") };
        assert_eq!((config.name.as_str(), config.snapshot_count), ("a", 8), "{text}");
        assert_eq!(config.grpc.keepalive_min_time, Duration::from_secs(5), "{text}");
    }
}

#[test]
fn numbers_and_booleans_work_quoted_and_unquoted() {
    let read = |text: String| from_file(&text).map(without_notices).expect(&text);
    for (key, value, flag) in [
        ("auto-compaction-retention", "1000", "1000"),
        ("auto-compaction-retention", "90m", "90m"),
        ("heartbeat-interval", "50", "50"),
        ("snapshot-count", "010", "8"),
        ("quota-backend-bytes", "8e9", "8000000000"),
        ("quota-backend-bytes", "-1", "-1"),
        ("watch-progress-notify-interval", "5000000000", "5s"),
        ("watch-progress-notify-interval", "5s", "5s"),
        ("enable-grpc-gateway", "false", "false"),
        ("log-outputs", "stdout", "stdout"),
        ("name", "010", "010"),
        ("name", "1.10", "1.10"),
        ("name", "no", "no"),
        ("initial-cluster-token", "12345", "12345"),
    ] {
        let expected = Config { notices: Vec::new(), ..config(&[&format!("--{key}={flag}")]) };
        assert_eq!(read(format!("{key}: {value}")), expected, "{key}: {value}");
        assert_eq!(read(format!("\u{feff}# \u{e9}\r\n{key}: {value} # a\r\n")), expected, "{key}");
        assert_eq!(read(format!("{key}: '{value}'")), expected, "{key}: '{value}'");
    }
}

#[test]
fn empty_file_causes_a_warning() {
    let is_empty = |text: &str| served(from_file(text)).notices.contains(&Notice::EmptyFile);
    for text in ["", "\n", "# nothing\n", "---\n", "{}"] {
        assert!(is_empty(text), "{text:?}");
    }
    assert!(!is_empty("name: a"));
}

#[test]
fn errors_name_their_line() {
    for (text, message) in [
        ("a: 1\nname: [", "unclosed bracket '[' at line 2, column 7"),
        ("a: 1\n b: 2", "mapping values are not allowed in this context at line 2, column 3"),
        ("# a\nETCD_NAME=a", "line 2: it is not a mapping of keys to values; write `key: value`"),
        ("- a", "line 1: it is not a mapping of keys to values; write `key: value`"),
        ("a: 1\nname: [a]", "line 2: cannot unmarshal a list into name, which is a string"),
        (
            "heartbeat-interval: 1.5",
            "line 1: cannot unmarshal a number into heartbeat-interval, which is an integer",
        ),
        (
            "heartbeat-interval: x",
            "line 1: invalid value \"x\" for heartbeat-interval: parse error; write a whole number \
             from 0 to 4294967295",
        ),
        (
            "grpc-keepalive-min-time: 1x",
            "line 1: invalid value \"1x\" for grpc-keepalive-min-time: parse error; write \
             numbers with their units, like 300ms or 1m30s",
        ),
        (
            "log-outputs: [1]",
            "line 1: cannot unmarshal a list into log-outputs, which is a list of strings",
        ),
        (
            "enable-grpc-gateway: 1",
            "line 1: cannot unmarshal a number into enable-grpc-gateway, which is true or false",
        ),
        (
            "\n\ninitial-cluster-state: old",
            "line 3: invalid value \"old\" for initial-cluster-state: invalid value, the choices \
             are new, existing",
        ),
        (
            "peer-transport-security: 1",
            "line 1: invalid peer-transport-security: expected a mapping",
        ),
    ] {
        let error = from_file(text).expect_err(text).to_string();
        assert!(error.ends_with(&format!("cannot be used: {message}")), "{text}: {error}");
        assert_eq!(error.lines().count(), 1, "{error}");
    }
    let error = from_file(b"a: 1\nname: \xff").expect_err("it is not UTF-8").to_string();
    assert!(error.ends_with("line 2: invalid UTF-8"), "{error}");
}

#[test]
fn keys_after_the_end_of_the_document_cause_a_warning() {
    let notices = served(from_file("  name: a\ndata-dir: b\n")).notices;
    let names_line = |notice: &Notice| match notice {
        Notice::IgnoredSyntaxError { reason } => reason.contains("line 2"),
        _ => false,
    };
    assert!(notices.iter().any(names_line), "{notices:?}");
}
