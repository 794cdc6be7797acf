//! Tests of the command line, the environment, the configuration file and the help.

mod beside_file;
mod client_certificate;
mod config_file;
mod flags_page;
mod older_etcd;
mod unusual_values;

use super::*;

fn read(arguments: &[&str], environment: &[(&str, &str)]) -> Result<Invocation, ConfigError> {
    Config::from_args_and_environment(
        arguments.iter().map(OsString::from),
        environment.iter().map(|(name, value)| (OsString::from(name), OsString::from(value))),
    )
}

fn config(arguments: &[&str]) -> Config {
    served(read(arguments, &[]))
}

fn served(invocation: Result<Invocation, ConfigError>) -> Config {
    match invocation {
        Ok(Invocation::Serve(config)) => *config,
        other => panic!("{other:?}"),
    }
}

fn without_notices(invocation: Invocation) -> Config {
    Config { notices: Vec::new(), ..served(Ok(invocation)) }
}

fn rejection(arguments: &[&str]) -> (String, u8) {
    let error = read(arguments, &[]).expect_err("the flags are invalid");
    (error.to_string(), error.exit_code())
}

#[test]
fn defaults_match_etcd() {
    let config = config(&[]);
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(url::join(&config.listen_client_urls), "http://localhost:2379");
    assert_eq!(url::join(&config.listen_peer_urls), "http://localhost:2380");
    assert_eq!(url::join(&config.advertise_client_urls), "http://localhost:2379");
    assert_eq!(config.member_id, 0x8e9e_05c5_2164_694d);
    assert_eq!((config.snapshot_count, config.quota_backend_bytes), (10_000, 0));
    assert_eq!(super::tests::config(&["--snapshot-count=0"]).snapshot_count, 10_000);
    assert_eq!((config.heartbeat_interval_ms, config.election_timeout_ms), (100, 1000));
    assert_eq!((config.max_request_bytes, config.max_txn_ops), (1_572_864, 128));
    assert_eq!(config.initial_cluster_state, ClusterState::New);
    assert_eq!(
        config.log,
        LogConfig {
            level: LogLevel::Info,
            format: LogFormat::Json,
            outputs: vec![LogOutput::Stderr],
            rotation: None,
        }
    );
    assert_eq!(config.maintenance.kept_entries, 5_000);
    assert_eq!(config.maintenance.slow_apply, Duration::from_millis(100));
    assert_eq!(config.maintenance.defragment_from_bytes, None);
}

#[test]
fn cache_size_is_validated() {
    let caches = config(&["--cache-bytes=16777216"]).caches;
    let shares = |it: crate::Caches| (it.state_bytes(), it.log_bytes(), it.watch_bytes());
    assert_eq!(shares(caches), (8 << 20..=8 << 20, 2 << 20, 2 << 20));
    assert_eq!(shares(crate::Caches::default()), (6 << 20..=24 << 20, 3 << 19, 3 << 19));
    let too_small = "--cache-bytes[512] is too small; write at least 8388608, or 0 for the default";
    assert_eq!(rejection(&["--cache-bytes=512"]), (too_small.to_owned(), 1));
    assert_eq!(config(&["--cache-bytes=16MiB"]).caches, caches);
    assert_eq!(config(&["--quota-backend-bytes=8GiB"]).quota_backend_bytes, 8 << 30);
    assert_eq!(rejection(&["--cache-bytes=400m"]).1, 2);
}

#[test]
fn memory_limit_sizes_the_caches_and_what_is_in_flight() {
    let mebibytes = |limit: u64| {
        let caches = config(&[&format!("--memory-limit-bytes={}", limit << 20)]).caches;
        [caches.total_bytes >> 20, caches.in_flight_bytes() >> 20, caches.message_bytes() >> 20]
    };
    assert_eq!([256, 1_024, 8_192].map(mebibytes), [[32, 128, 4], [48, 256, 16], [48, 512, 128]]);
    let (message, status) = rejection(&["--memory-limit-bytes=512"]);
    assert!(message.contains("write at least 67108864") && status == 1, "{message}");
}

#[test]
fn explicit_catch_up_entries_are_kept_whatever_their_size() {
    assert_eq!(config(&[]).maintenance.kept_bytes, limits::LOG_KEPT_BYTES);
    assert_eq!(config(&["--snapshot-catchup-entries=5000"]).maintenance.kept_bytes, u64::MAX);
}

#[test]
fn log_rotation_flags_parse() {
    let rotated = |arguments: &[&str]| {
        config(&[&["--enable-log-rotation", "--log-outputs=a.log"], arguments].concat())
            .log
            .rotation
            .unwrap()
    };
    let mebibytes = |number: u64| number << 20;
    let expected =
        LogRotation { max_bytes: mebibytes(100), max_age_days: 0, max_backups: 0, compress: false };
    assert_eq!(rotated(&[]), expected);
    let given =
        r#"--log-rotation-config-json={"maxsize":1,"maxage":2,"maxbackups":3,"compress":true}"#;
    let expected =
        LogRotation { max_bytes: mebibytes(1), max_age_days: 2, max_backups: 3, compress: true };
    assert_eq!(rotated(&[given]), expected);
    for (arguments, message) in [
        (
            &["--enable-log-rotation"][..],
            "--enable-log-rotation requires exactly one file in --log-outputs",
        ),
        (
            &[
                "--enable-log-rotation",
                "--log-outputs=a",
                r#"--log-rotation-config-json={"maxsize":-1}"#,
            ],
            "invalid --log-rotation-config-json: maxsize must be a non-negative integer",
        ),
    ] {
        assert_eq!(rejection(arguments).0, message);
    }
}

#[test]
fn request_log_flags_parse() {
    let log = |arguments: &[&str]| config(arguments).grpc.request_log;
    assert_eq!(log(&[]), None);
    let filtered = log(&["--request-log=r.log", "--request-log-client=alice"]).unwrap();
    assert_eq!((filtered.client.as_deref(), filtered.rotation.max_backups), (Some("alice"), 10));
    assert!(
        rejection(&["--request-log-writes-only"]).0.contains("name its file with --request-log")
    );
}

#[test]
fn wal_dir_and_no_fsync_flags_parse() {
    let defaults = config(&[]);
    assert!(defaults.wal_dir.is_none() && !defaults.unsafe_no_fsync);
    let given = config(&["--wal-dir=w", "--unsafe-no-fsync"]);
    assert!(given.wal_dir == Some(PathBuf::from("w")) && given.unsafe_no_fsync);
    assert!(given.notices.is_empty(), "{:?}", given.notices);
}

#[test]
fn tracing_flags_parse() {
    let rate = "--distributed-tracing-sampling-rate";
    // The rate is not validated while tracing is off.
    assert_eq!(config(&[&format!("{rate}=-1")]).grpc.tracing, None);
    let traced = |samples: &str| {
        config(&["--enable-distributed-tracing", &format!("{rate}={samples}")]).grpc.tracing
    };
    let expected = DistributedTracing {
        address: "localhost:4317".into(),
        service_name: "etcd".into(),
        instance_id: String::new(),
        samples_per_million: 1_000_000,
    };
    assert_eq!(traced("1000000"), Some(expected));
    for samples in ["-1", "1000001"] {
        let flags = ["--enable-distributed-tracing", &format!("{rate}={samples}")];
        let message = format!("{rate}[{samples}] must be from 0 to 1000000");
        assert_eq!(rejection(&flags), (message, 1));
    }
}

/// The flags of etcd 3.7.1 (server/embed/config.go, server/etcdmain/config.go).
const ETCD_FLAGS: &str = "\
    advertise-client-urls auth-token auth-token-ttl auto-compaction-mode \
    auto-compaction-retention auto-tls backend-batch-interval backend-batch-limit \
    backend-bbolt-freelist-type bcrypt-cost bootstrap-defrag-threshold-megabytes \
    cert-file cipher-suites client-cert-allowed-hostname client-cert-auth \
    client-cert-file client-crl-file client-key-file compact-hash-check-time \
    compaction-batch-limit compaction-sleep-interval config-file corrupt-check-time cors \
    data-dir discovery-cacert discovery-cert discovery-dial-timeout discovery-endpoints \
    discovery-fallback discovery-insecure-skip-tls-verify discovery-insecure-transport \
    discovery-keepalive-time discovery-keepalive-timeout discovery-key \
    discovery-password discovery-request-timeout discovery-srv discovery-srv-name \
    discovery-token discovery-user distributed-tracing-address \
    distributed-tracing-instance-id distributed-tracing-sampling-rate \
    distributed-tracing-service-name downgrade-check-time election-timeout \
    enable-distributed-tracing enable-grpc-gateway enable-log-rotation enable-pprof \
    feature-gates force-new-cluster grpc-keepalive-interval grpc-keepalive-min-time \
    grpc-keepalive-timeout heartbeat-interval host-whitelist initial-advertise-peer-urls \
    initial-cluster initial-cluster-state initial-cluster-token \
    initial-election-tick-advance key-file listen-client-http-urls listen-client-urls \
    listen-metrics-urls listen-peer-urls log-format log-level log-outputs \
    log-rotation-config-json logger max-concurrent-streams max-learners \
    max-request-bytes max-snapshots max-txn-ops max-wals memory-mlock metrics name \
    peer-auto-tls peer-cert-allowed-cn peer-cert-allowed-hostname peer-cert-file \
    peer-client-cert-auth peer-client-cert-file peer-client-key-file peer-crl-file \
    peer-key-file peer-skip-client-san-verification peer-trusted-ca-file pre-vote \
    quota-backend-bytes raft-read-timeout raft-write-timeout self-signed-cert-validity \
    snapshot-catchup-entries snapshot-count socket-reuse-address socket-reuse-port \
    strict-reconfig-check tls-max-version tls-min-version trusted-ca-file \
    unsafe-no-fsync v2-deprecation version wal-dir warning-apply-duration \
    warning-unary-request-duration watch-progress-notify-interval";

#[test]
fn every_etcd_flag_is_in_the_table() {
    for name in ETCD_FLAGS.split_whitespace() {
        assert!(flags::find(name).is_some(), "{name}");
    }
}

/// A default that fails to parse would silently count as missing.
#[test]
fn defaults_parse_and_names_are_unique() {
    for flag in flags::all().filter(|flag| !flag.default.is_empty()) {
        assert!(flag.parse(flag.default).is_ok(), "{}", flag.name);
    }
    let mut names: Vec<_> = flags::all().map(|flag| flag.name).collect();
    names.sort_unstable();
    assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "duplicate flag in the table");
}

#[test]
fn syntax_matches_go() {
    for arguments in [
        &["-name", "x"][..],
        &["--name", "x"],
        &["-name=x"],
        &["--name=x"],
        &["--name=y", "--name", "x"],
        &["--version=false", "--name=x", "--"],
    ] {
        assert_eq!(config(arguments).name, "x", "{arguments:?}");
    }
    // A value may look like a flag, and may contain `=`.
    assert_eq!(config(&["--name", "--x"]).name, "--x");
    assert_eq!(config(&["--data-dir=a=b"]).data_dir, PathBuf::from("a=b"));
}

#[test]
fn malformed_command_line_is_rejected() {
    for (arguments, message, exit_code) in [
        (&["-x"][..], "flag provided but not defined: -x; `instar --help` lists all flags", 2),
        (&["--name"], "flag needs an argument: -name; write --name=value", 2),
        (&["---x"], "bad flag syntax: ---x; write --name=value", 2),
        (&["-=x"], "bad flag syntax: -=x; write --name=value", 2),
        (
            &["foo"],
            "\"foo\" is not a valid flag; flags begin with a dash, and nothing else is expected",
            1,
        ),
        (
            &["--", "-x"],
            "\"-x\" is not a valid flag; flags begin with a dash, and nothing else is expected",
            1,
        ),
        (
            &["--heartbeat-interval=abc"],
            "invalid value \"abc\" for flag -heartbeat-interval: parse error; write a whole number from 0 to 4294967295",
            2,
        ),
        (
            &["--heartbeat-interval=-1"],
            "invalid value \"-1\" for flag -heartbeat-interval: parse error; write a whole number from 0 to 4294967295",
            2,
        ),
        (
            &["--snapshot-count=99999999999999999999"],
            "invalid value \"99999999999999999999\" for flag -snapshot-count: value out of range; \
             write a whole number from 0 to 18446744073709551615",
            2,
        ),
        (
            &["--grpc-keepalive-timeout=5"],
            "invalid value \"5\" for flag -grpc-keepalive-timeout: parse error; \
             write numbers with their units, like 300ms or 1m30s",
            2,
        ),
        (
            &["--version=maybe"],
            "invalid boolean value \"maybe\" for -version: parse error; write true or false",
            2,
        ),
        (
            &["--listen-client-urls=ftp://x"],
            "invalid value \"ftp://x\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: ftp://x",
            2,
        ),
        (
            &["--initial-cluster-state=foo"],
            "invalid value \"foo\" for flag -initial-cluster-state: invalid value, the choices are new, existing",
            2,
        ),
    ] {
        assert_eq!(rejection(arguments), (message.to_owned(), exit_code), "{arguments:?}");
    }
}

#[test]
fn unsupported_etcd_usage_suggests_an_alternative() {
    let message = "\"grpc-proxy\" is not supported; use a gRPC or TCP load balancer (Envoy, \
                   HAProxy, a Kubernetes Service), give clients the members as endpoints, or add \
                   replicas (`instarctl member add --replica`)";
    assert_eq!(rejection(&["grpc-proxy", "start"]), (message.to_owned(), 1));
}

#[test]
fn invalid_configuration_is_rejected() {
    for (arguments, message) in [
        (
            &["--listen-client-urls=http://127.0.0.1:1"][..],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            &["--listen-client-urls=http://foo:1", "--advertise-client-urls=http://foo:1"],
            "expected IP in URL for binding (http://foo:1): give --listen-client-urls an IP address or localhost",
        ),
        (
            &["--initial-advertise-peer-urls=http://:2380"],
            "--initial-advertise-peer-urls \"http://:2380\" must be \"host:port\" (unexpected empty host (http://:2380))",
        ),
        (
            &["--election-timeout=400"],
            "--election-timeout[400ms] should be at least as 5 times as --heartbeat-interval[100ms]",
        ),
        (
            &["--election-timeout=60000"],
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (&["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (&["--name="], "--name is empty; give the member a name"),
        (
            &["--initial-cluster=b=http://localhost:2380"],
            "couldn't find local name \"default\" in the initial cluster configuration; \
             --initial-cluster must contain the value of --name",
        ),
        (
            &["--initial-cluster=default=http://localhost:1"],
            "--initial-cluster has http://localhost:1 for \"default\", but --initial-advertise-peer-urls is \
             http://localhost:2380; they must match",
        ),
        (
            &["--initial-cluster="],
            "--initial-cluster names no members; write them as name=http://host:port, separated by commas",
        ),
        (
            &["--log-outputs=default,stdout"],
            "--log-outputs cannot combine `default` with other outputs",
        ),
    ] {
        assert_eq!(rejection(arguments), (message.to_owned(), 1), "{arguments:?}");
    }
}

#[test]
fn initial_cluster_flag_parses() {
    let config = config(&[
        "--name=b",
        "--initial-advertise-peer-urls=http://127.0.0.1:2",
        "--initial-cluster=a=http://127.0.0.1:1,b=http://localhost:2,c=http://127.0.0.1:3",
    ]);
    assert_eq!(config.initial_cluster.members.len(), 3);
    assert_eq!(config.initial_cluster.member("b").unwrap().id, config.member_id);
    assert!(config.initial_cluster_is_given);
}

/// After `member update`, a member restarts with new --initial-advertise-peer-urls and the old
/// --initial-cluster.
#[test]
fn peer_urls_must_match_only_for_a_new_member() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = format!("--data-dir={}", directory.path().display());
    let flags = [
        "--initial-cluster=default=http://127.0.0.1:1",
        "--initial-advertise-peer-urls=http://127.0.0.1:2",
    ];
    let arguments = [flags[0], flags[1], &data_dir];
    assert!(rejection(&arguments).0.starts_with("--initial-cluster has http://127.0.0.1:1"));
    std::fs::create_dir(directory.path().join("member")).unwrap();
    assert!(read(&arguments, &[]).is_err(), "an installer has made the directory");
    std::fs::write(directory.path().join("member/identity"), "").unwrap();
    assert_eq!(config(&arguments).initial_cluster.members[0].peer_urls[0].port(), 1);
}

#[test]
fn environment_sets_unset_flags() {
    let environment = [
        ("ETCD_NAME", "e"),
        ("ETCD_DATA_DIR", ""),
        ("ETCD_FOO", "1"),
        ("HOME", "/"),
        ("ETCD_VERIFY", "all"),
    ];
    let Ok(Invocation::Serve(config)) = read(&[], &environment) else { panic!("rejected") };
    assert_eq!((config.name.as_str(), config.data_dir), ("e", PathBuf::from("e.etcd")));
    assert_eq!(
        config.notices,
        [
            Notice::Unrecognized { variable: "ETCD_FOO".to_owned() },
            Notice::Used { variable: "ETCD_NAME".to_owned(), value: "e".to_owned() },
        ]
    );
    let rejected = |arguments: &[&str], environment: &[(&str, &str)]| {
        let error = read(arguments, environment).expect_err("the settings are invalid");
        (error.to_string(), error.exit_code())
    };
    let conflict = "conflicting environment variable is shadowed by corresponding command-line flag \
                    (either unset environment variable or disable flag)): ETCD_NAME";
    assert_eq!(rejected(&["--name=b"], &[("ETCD_NAME", "a")]), (conflict.to_owned(), 1));
    assert_eq!(
        rejected(&[], &[("ETCD_HEARTBEAT_INTERVAL", "xx")]),
        (
            "invalid value \"xx\" for ETCD_HEARTBEAT_INTERVAL: parse error; \
             write a whole number from 0 to 4294967295"
                .to_owned(),
            1
        )
    );
    assert_eq!(
        rejected(&[], &[("ETCD_CONFIG_FILE", "no/such/file")]),
        (
            "the configuration file no/such/file cannot be used: No such file or directory (os error 2)"
                .to_owned(),
            1
        )
    );
}

#[test]
fn flags_without_effect_produce_notices() {
    let noted = config(&["--max-wals=7", "--pre-vote", "-vv", "--feature-gates=AllBeta=true"]);
    let without: Vec<&str> = noted
        .notices
        .iter()
        .filter_map(|notice| match notice {
            Notice::WithoutEffect { flag, .. } => Some(*flag),
            _ => None,
        })
        .collect();
    assert_eq!(without, ["max-wals", "pre-vote", "feature-gates"]);
    assert!(noted.notices.contains(&Notice::Ignored { flag: "vv".to_owned() }));
    assert_eq!(
        rejection(&["--feature-gates=Foo=true"]).0,
        "invalid value \"Foo=true\" for flag -feature-gates: unrecognized feature gate: Foo; \
         write name=true with the name of one of etcd's gates"
    );
}

#[test]
fn auth_token_flags_parse() {
    let defaults = config(&["--auth-token-ttl=0"]).auth;
    let expected = AuthConfig {
        is_required: false,
        token: AuthToken::Simple,
        token_ttl: Duration::from_secs(300),
        bcrypt_cost: 10,
    };
    assert_eq!(defaults, expected);
    assert_eq!(config(&["--auth-token="]).auth.token, AuthToken::None);
    let given = config(&["--auth-token-ttl=7", "--bcrypt-cost=4"]).auth;
    assert_eq!((given.token_ttl, given.bcrypt_cost), (Duration::from_secs(7), 4));
    let costly = config(&["--bcrypt-cost=32"]);
    assert_eq!(costly.auth.bcrypt_cost, 10);
    assert_eq!(costly.notices, [Notice::BcryptCost { given: 32, taken: 10 }]);

    let jwt = config(&["--auth-token=jwt,priv-key=a,sign-method=ES256,ttl=90s,x=y"]);
    let expected = JwtConfig {
        sign_method: "ES256".to_owned(),
        public_key: None,
        private_key: Some("a".into()),
        ttl: Duration::from_secs(90),
    };
    assert_eq!(jwt.auth.token, AuthToken::Jwt(expected));
    assert_eq!(jwt.notices, [Notice::JwtOption { name: "x".to_owned() }]);
    for (token, reason) in [
        ("strange", "unknown token type \"strange\"; use simple or jwt"),
        ("simple,a", "invalid option \"a\"; write name=value"),
        ("jwt,a=b=c", "invalid option \"a=b=c\"; write name=value"),
        ("jwt,ttl=1s,ttl=2s", "ttl is given twice"),
        ("jwt,sign-method=HS256,ttl=1", "ttl=1: missing unit in duration"),
        ("jwt,priv-key=a", "a JWT needs sign-method=, as in sign-method=RS256"),
    ] {
        let message = format!("auth: invalid auth options in --auth-token: {reason}");
        assert_eq!(rejection(&[&format!("--auth-token={token}")]), (message, 1));
    }
}

#[test]
fn discovery_flags_parse() {
    let by_dns = config(&["--discovery-srv=a.test", "--discovery-srv-name=b"]);
    let dns = DnsDiscovery {
        domain: "a.test".to_owned(),
        service_name: "b".to_owned(),
        cluster_token: "etcd-cluster".to_owned(),
    };
    assert_eq!(by_dns.discovery, Some(Discovery::Dns(dns)));
    let user = "--discovery-user=u:secret";
    let through = ["--discovery-token=t", "--discovery-endpoints=http://a:1,b:2", user];
    let through_registry = config(&through);
    let Some(Discovery::Registry(registry)) = &through_registry.discovery else {
        panic!("{through_registry:?}");
    };
    assert_eq!((registry.token.as_str(), registry.endpoints.len()), ("t", 2));
    assert_eq!(registry.request_timeout, Duration::from_secs(5));
    assert!(registry.tls.insecure_transport && !registry.tls.skip_verify);
    assert_eq!(registry.credentials.as_ref().expect("a user").password.expose(), "secret");
    assert!(!format!("{through_registry:?}").contains("secret"));
    // The discovery token replaces the cluster token, so the member ID differs.
    assert_ne!(through_registry.member_id, by_dns.member_id);
    assert!(!through_registry.initial_cluster_is_given && through_registry.notices.is_empty());
    let variables = [("ETCD_DISCOVERY_PASSWORD", "secret")];
    let Ok(Invocation::Serve(from_variables)) = read(&[], &variables) else { panic!("rejected") };
    assert!(
        !format!("{:?}", from_variables.notices).contains("secret"),
        "{:?}",
        from_variables.notices
    );
}

#[test]
fn invalid_discovery_flags_are_rejected() {
    let several = "multiple discovery or bootstrap flags are set. \
                   Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"";
    let (token, endpoints) = ("--discovery-token=t", "--discovery-endpoints=http://a:1");
    for (arguments, message) in [
        (&["--discovery-srv=a", "--initial-cluster=default=http://localhost:2380"][..], several),
        (&["--discovery-srv=a", token, endpoints], several),
        (&[token], "both --discovery-token and --discovery-endpoints must be set"),
        (&[endpoints], "both --discovery-token and --discovery-endpoints must be set"),
        (
            &[token, "--discovery-endpoints=http://a:1,"],
            "--discovery-endpoints must not contain empty endpoints",
        ),
        (&["--discovery-srv-name=a"], "--discovery-srv-name requires --discovery-srv"),
        (
            &[token, endpoints, "--discovery-user=u"],
            "--discovery-user has no password; write name:password, or add --discovery-password",
        ),
    ] {
        assert_eq!(rejection(arguments), (message.to_owned(), 1), "{arguments:?}");
    }
}

#[test]
fn http_and_grpc_flags_parse() {
    let defaults = config(&[]);
    assert!(defaults.http.gateway && defaults.http.cors == Cors::Listed(Vec::new()));
    assert!(defaults.http.host_whitelist.is_empty() && defaults.http.listen_http_urls.is_empty());
    assert_eq!(defaults.grpc.keepalive_min_time, Duration::from_secs(5));
    assert_eq!(defaults.grpc.keepalive_interval, Duration::from_secs(7_200));
    assert_eq!(defaults.grpc.max_concurrent_streams, u32::MAX);
    let given = config(&[
        "--cors=https://a:1,http://b:2",
        "--host-whitelist=a,b",
        "--enable-grpc-gateway=false",
        "--metrics=extensive",
        "--grpc-keepalive-min-time=0s",
        "--listen-metrics-urls=http://127.0.0.1:1,unix://m.sock",
    ]);
    assert_eq!(given.http.cors, Cors::Listed(vec!["https://a:1".into(), "http://b:2".into()]));
    assert_eq!(config(&["--cors="]).http.cors, Cors::Listed(Vec::new()));
    assert_eq!(config(&["--cors=*"]).http.cors, Cors::Any);
    let sent = ["https://a", "https://b", "http://c", "http://d:443"].map(str::to_owned);
    let listed = config(&["--cors=https://a,https://B:443,http://c:80,http://d:443"]);
    assert_eq!(listed.http.cors, Cors::Listed(sent.into()));
    assert_eq!(given.http.host_whitelist, ["a", "b"]);
    assert!(!given.http.gateway && given.grpc.extensive_metrics);
    assert_eq!(given.grpc.keepalive_min_time, Duration::from_secs(300));
    assert_eq!(url::join(&given.http.listen_metrics_urls), "http://127.0.0.1:1,unix://m.sock");
    assert!(
        rejection(&["--cors=a"]).0.starts_with("invalid value \"a\" for flag -cors: URL scheme")
    );
}

#[test]
fn console_settings_parse() {
    let host_names = vec!["localhost".to_owned()];
    let defaults = ConsoleConfig { mode: ConsoleMode::Auto, read_only: false, host_names };
    assert_eq!(config(&[]).http.console, defaults);
    let names = config(&["--advertise-client-urls=http://a:1", "--host-whitelist=*,b"]);
    assert_eq!(names.http.console.host_names, ["a", "b"]);
    let expected = ConsoleConfig { mode: ConsoleMode::On, read_only: true, ..defaults };
    for invocation in [
        read(&["--console=on", "--console-read-only"], &[]),
        read(&[], &[("ETCD_CONSOLE", "on"), ("ETCD_CONSOLE_READ_ONLY", "true")]),
        // YAML 1.1 reads `on` as a boolean.
        from_file("console: on\nconsole-read-only: true"),
    ] {
        assert_eq!(served(invocation).http.console, expected);
    }
    assert_eq!(served(from_file("console: off")).http.console.mode, ConsoleMode::Off);
    assert!(rejection(&["--console=true"]).0.contains("the choices are auto, on, off"));
}

/// grpc-go treats 0 as no limit. Taken literally, it would block every call.
#[test]
fn zero_max_concurrent_streams_means_no_limit() {
    assert_eq!(config(&["--max-concurrent-streams=0"]).grpc.max_concurrent_streams, u32::MAX);
    assert_eq!(config(&["--max-concurrent-streams=7"]).grpc.max_concurrent_streams, 7);
}

#[test]
fn allowed_names_on_a_listener_without_tls_cause_a_warning() {
    let flags = ["--peer-trusted-ca-file=ca", "--peer-cert-allowed-uri=spiffe://a/b"];
    let (flag, url) = ("peer-cert-allowed-uri".to_owned(), "http://localhost:2380".to_owned());
    assert_eq!(config(&flags).notices, [Notice::Unprotected { flag, url }]);
}

#[test]
fn tls_flags_parse() {
    let plain = config(&["--cert-file=c", "--key-file=k"]);
    let insecure = Notice::Insecure { side: "client", url: "http://localhost:2379".to_owned() };
    assert_eq!(plain.notices, [insecure]);
    let secure = config(&[
        "--cert-file=c",
        "--key-file=k",
        "--trusted-ca-file=ca",
        "--listen-client-urls=https://127.0.0.1:1,unixs://s",
        "--advertise-client-urls=https://127.0.0.1:1",
        "--client-cert-allowed-hostname=a,b",
        "--cipher-suites=TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_AES_128_GCM_SHA256",
        "--peer-auto-tls",
        "--data-dir=d",
        "--self-signed-cert-validity=3",
    ]);
    assert!(
        secure.notices.iter().all(|notice| matches!(notice, Notice::Insecure { side: "peer", .. }))
    );
    let files = CertificateFiles { cert: "c".into(), key: "k".into() };
    let clients = &secure.security.clients;
    assert_eq!(clients.certificate, OwnCertificate::Files(files));
    assert!(clients.authenticates_clients && !clients.checks_addresses);
    let hostnames = vec!["a".to_owned(), "b".to_owned()];
    assert_eq!(clients.allowed_names, AllowedNames::Hostnames(hostnames));
    let suites = ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "TLS_AES_128_GCM_SHA256"];
    assert_eq!(clients.protocol.cipher_suites, suites);
    let peers = &secure.security.peers;
    let made = SelfSigned {
        directory: "d/fixtures/peer".into(),
        hosts: vec!["localhost".to_owned()],
        validity_years: 3,
    };
    assert_eq!(peers.certificate, OwnCertificate::SelfSigned(made));
    assert!(!peers.authenticates_clients && peers.checks_addresses);
    let text = "peer-transport-security: {cert-file: c, key-file: k, allowed-cn: [a]}\ntls-max-version: TLS1.2\n\
                client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: a, allowed-cn: [b]}";
    let Ok(Invocation::Serve(config)) = from_file(text) else { panic!("{:?}", from_file(text)) };
    let named = |name: &str| AllowedNames::CommonNames(vec![name.to_owned()]);
    assert_eq!(config.security.peers.allowed_names, named("a"));
    assert_eq!(config.security.clients.allowed_names, named("b"));
    assert!(config.security.clients.authenticates_clients);
    assert_eq!(config.security.peers.protocol.newest, TlsVersion::Tls12);
}

#[test]
fn invalid_tls_flags_are_rejected() {
    let own = ["--cert-file=c", "--key-file=k"];
    let client =
        ["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://a:1"];
    for (arguments, message) in [
        (
            &client[..],
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            &["--listen-metrics-urls=https://127.0.0.1:1"],
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        (
            &["--listen-peer-urls=https://127.0.0.1:1"],
            "cannot listen on TLS for https://127.0.0.1:1: KeyFile and CertFile are not presented; \
             give --peer-cert-file and --peer-key-file, or --peer-auto-tls",
        ),
        (
            &["--cert-file=c"],
            "KeyFile and CertFile must both be present[key: , cert: c]; give both --cert-file and --key-file",
        ),
        (
            &["--peer-auto-tls", "--peer-client-cert-auth"],
            "--peer-auto-tls uses a self-signed certificate, so it cannot be combined with \
             --peer-client-cert-auth or --peer-trusted-ca-file; set --peer-cert-file and \
             --peer-key-file",
        ),
        (
            &["--peer-cert-allowed-cn=a", "--peer-cert-allowed-hostname=b"],
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\"], hostnames=[\"b\"]); \
             give --peer-cert-allowed-cn or --peer-cert-allowed-hostname",
        ),
        (
            &["--peer-auto-tls", "--peer-cert-allowed-uri=spiffe://a/b"],
            "--peer-cert-allowed-uri needs --peer-trusted-ca-file: without a CA, the server \
             does not ask for a certificate",
        ),
        (
            &["--tls-min-version=TLS1.1"],
            "--tls-min-version: unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)",
        ),
        (
            &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            &["--tls-min-version=TLS1.3", "--cipher-suites=TLS_AES_128_GCM_SHA256"],
            "cipher suites cannot be configured when only TLS1.3 is enabled; leave out --cipher-suites",
        ),
    ] {
        assert_eq!(rejection(arguments), (message.to_owned(), 1), "{arguments:?}");
    }
    let message = rejection(&[own[0], own[1], "--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA"]).0;
    assert!(message.starts_with("--cipher-suites has no supported suite"), "{message}");
    let message = rejection(&["--cipher-suites=TLS_AES_128_GCM_SHA256,TLS_TYPO"]).0;
    assert!(message.starts_with("unexpected TLS cipher suite \"TLS_TYPO\""), "{message}");
    let mixed = config(&["--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA,TLS_AES_128_GCM_SHA256"]);
    assert_eq!(mixed.security.peers.protocol.cipher_suites, ["TLS_AES_128_GCM_SHA256"]);
    let suites = "TLS_RSA_WITH_AES_128_CBC_SHA".to_owned();
    assert!(mixed.notices.contains(&Notice::SkippedCipherSuites { suites }));
}

fn from_file(text: impl AsRef<[u8]>) -> Result<Invocation, ConfigError> {
    let file = tempfile::NamedTempFile::new().expect("create a file");
    std::fs::write(file.path(), text).expect("write the file");
    let path = file.path().to_str().expect("the path is UTF-8");
    // With a file, other flags and variables are ignored, even invalid ones.
    read(&["--name=ignored", "--config-file", path], &[("ETCD_HEARTBEAT_INTERVAL", "x")])
}

/// etcd accepts `--log-level=DEBUG`, and values that a template leaves empty.
#[test]
fn log_level_aliases_and_empty_values_are_accepted() {
    for (given, level) in [
        ("DEBUG", LogLevel::Debug),
        ("Warning", LogLevel::Warn),
        ("dpanic", LogLevel::Fatal),
        ("", LogLevel::Info),
    ] {
        assert_eq!(config(&["--log-level", given]).log.level, level, "{given}");
    }
    // Under systemd, standard error is the journal.
    assert_eq!(config(&["--log-outputs=systemd/journal"]).log.outputs, [LogOutput::Stderr]);
    let nothing = config(&["--metrics=", "--log-format=", "--auto-compaction-retention="]);
    assert!(!nothing.grpc.extensive_metrics && nothing.auto_compaction.is_none());
    assert_eq!(nothing.log.format, LogFormat::Json);
}

#[test]
fn version_and_help_are_printed() {
    let printed = |arguments: &[&str]| match read(arguments, &[("ETCD_NAME", "a")]) {
        Ok(Invocation::Print(text)) => text,
        other => panic!("{other:?}"),
    };
    assert_eq!(read(&["--version", "--name=x"], &[("ETCD_NAME", "a")]), Ok(Invocation::Version));
    let version = version_text("0123abcd");
    let lines: Vec<&str> = version.lines().collect();
    assert_eq!(lines[..2], ["etcd Version: 3.7.5", "Git SHA: 0123abcd"]);
    assert_eq!(lines[4..], [format!("Instar Version: {PRODUCT_VERSION}")]);
    assert_eq!(printed(&["-h"]), printed(&["--help"]));
    let tested = read(&["--test-module=a.wasm", "--name=x"], &[("ETCD_NAME", "a")]);
    assert_eq!(tested, Ok(Invocation::TestModule("a.wasm".into())));
    let help = printed(&["-h"]);
    for flag in flags::all() {
        assert!(help.contains(&format!("\n  --{}", flag.name)), "{}", flag.name);
    }
}

/// Only a flag whose variable is never read can be given together with it.
#[test]
fn help_names_the_flags_without_a_variable() {
    let text = help::help();
    let listed = text.split_once("Every flag but").unwrap().1.split_once("can also").unwrap().0;
    for flag in flags::all() {
        let name = format!("--{}", flag.name);
        let variable = flag.environment_variable();
        let both = read(&[&format!("{name}=true")], &[(variable.as_str(), "true")]);
        let has_none = both.is_ok_and(|it| !matches!(it, Invocation::Serve(_)));
        assert_eq!(listed.split([' ', ',', '\n']).any(|it| it == name), has_none, "{name}");
    }
}
