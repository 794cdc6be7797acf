//! Parses flags, environment variables and the configuration file into a `Config`.
//!
//! Everything is validated before a port is bound or a file is written. This module neither logs
//! nor prints: messages for the log are collected in `Config::notices`.

mod archive;
mod authentication;
mod auto_compaction;
mod auto_join;
mod beside_file;
mod caches;
mod client_limits;
mod cluster;
mod console;
mod deprecated;
mod discovery;
mod distributed_tracing;
mod duration;
mod elsewhere;
mod ephemeral;
mod error;
mod feature_gates;
mod file;
mod flags;
mod help;
mod listeners;
mod log_rotation;
mod parse;
mod placement;
mod request_log;
mod secret;
mod security;
mod sources;
#[cfg(test)]
mod tests;
mod url;
mod value;

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use archive::{ArchiveConfig, ArchiveUrl, ArchiveUrlError};
pub use authentication::{AuthConfig, AuthToken, JwtConfig};
pub use auto_compaction::AutoCompaction;
pub use auto_join::AutoJoin;
pub use caches::Caches;
pub use client_limits::{ClientLimit, ClientSetting, DEFAULT_WEIGHT, Subject};
pub use cluster::{ClusterError, InitialCluster, InitialMember, added_member_id};
pub use console::{ConsoleConfig, ConsoleMode};
pub use discovery::{ClientTls, Credentials, Discovery, DnsDiscovery, RegistryDiscovery};
pub use distributed_tracing::DistributedTracing;
pub use duration::{DurationError, parse_duration};
pub use elsewhere::OtherSettings;
pub use ephemeral::is_ephemeral_name;
pub use error::ConfigError;
pub use feature_gates::HashChecksConfig;
pub use help::version_text;
pub use listeners::ListenerKind;
pub use log_rotation::LogRotation;
pub use parse::Notice;
pub use placement::Placement;
pub use request_log::RequestLogConfig;
pub use secret::{HIDDEN, Secret, without_secrets};
pub use security::{
    AllowedNames, CIPHER_SUITES, CertificateFiles, NameKind, OwnCertificate, Security, SelfSigned,
    TlsProtocol, TlsVersion, TransportSecurity,
};
pub use sources::Locate;
pub use url::{Unresolved, Url, UrlError};

use crate::limits;
use flags::DEFAULT_NAME;
use parse::{FlagValues, boolean, duration, path, signed, text, unsigned, unsigned32, urls};
use security::ListenUrls;
use sources::{complete, data_dir, other_invocation};

/// The etcd version that Instar is compatible with, as `Maintenance.Status` and `/version` report
/// it.
pub const ETCD_VERSION: &str = "3.7.5";
/// The cluster and storage version that Instar reports.
pub const ETCD_CLUSTER_VERSION: &str = "3.7.0";
/// Instar's own version.
pub const PRODUCT_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The response to `/version`. The cluster version is undecided until the first entries are
/// applied.
pub fn versions(applied_index: u64) -> String {
    let cluster = match applied_index {
        0 => "not_decided",
        _ => ETCD_CLUSTER_VERSION,
    };
    format!(
        r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{cluster}","storage":"{ETCD_CLUSTER_VERSION}"}}"#
    )
}

/// etcd's `maxElectionMs`.
const MAX_ELECTION_TIMEOUT_MS: u32 = 50_000;
/// etcd's `DefaultSnapshotCount`, used if the flag is 0.
const DEFAULT_SNAPSHOT_COUNT: u64 = 10_000;

/// The action that the command line requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Invocation {
    /// Run the server.
    Serve(Box<Config>),
    /// Run the module in this file for `instarctl module test`.
    TestModule(PathBuf),
    /// Check the state machine in this file for `instarctl machine test`.
    TestMachine(PathBuf),
    /// Replay an archive for `instarctl archive export` or `verify`.
    ReplayArchive,
    /// Convert and replay a running etcd member's data for `instarctl rehearse`.
    Rehearse,
    /// Compile the built-in state machine to a file next to the executable.
    Precompile,
    /// Check that the host can run compiled code.
    CheckHost,
    /// Print [`version_text`]. Only the binary knows its commit.
    Version,
    /// Print this text to standard output, and exit with 0.
    Print(String),
}

/// A validated configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// Whether `data_dir` is a new temporary directory, which the server deletes.
    pub is_ephemeral: bool,
    /// The directory for the Raft log. With `None` the log stays where it is, initially the data
    /// directory.
    pub wal_dir: Option<PathBuf>,
    /// Whether to skip fsync for the Raft log.
    pub unsafe_no_fsync: bool,
    /// A shared cache directory for compiled state machines. `None` uses the data directory.
    pub machine_cache_dir: Option<PathBuf>,
    /// Each has a `bind_address` or a `socket_path`.
    pub listen_client_urls: Vec<Url>,
    /// Each has a `bind_address` or a `socket_path`.
    pub listen_peer_urls: Vec<Url>,
    pub advertise_client_urls: Vec<Url>,
    pub advertise_peer_urls: Vec<Url>,
    /// The source address for peer connections. With `None`, the operating system chooses.
    pub local_address: Option<IpAddr>,
    pub security: Security,
    /// Contains this member. With `discovery`, it contains no other members yet.
    pub initial_cluster: InitialCluster,
    /// This member's ID in `initial_cluster`.
    pub member_id: u64,
    /// Whether `--initial-cluster` was set. A member that has data does not need it.
    pub initial_cluster_is_given: bool,
    /// Always `New` with `auto_join`.
    pub initial_cluster_state: ClusterState,
    pub auto_join: Option<AutoJoin>,
    /// How a member without data discovers the other members.
    pub discovery: Option<Discovery>,
    /// Start as the only member of the cluster, removing all others.
    pub force_new_cluster: bool,
    /// Whether a take-over may leave out the keys of etcd's v2 API.
    pub drops_v2_keys: bool,
    pub strict_reconfig_check: bool,
    /// Whether clients may replace the state machine even over non-loopback addresses.
    pub machine_upgrades: bool,
    /// How long all members must serve before an upgrade begins. `None` holds the upgrade.
    pub auto_finalise_delay: Option<Duration>,
    pub max_learners: u32,
    pub placement: Placement,
    /// 0: etcd's default of 2 GiB; negative: no quota.
    pub quota_backend_bytes: i64,
    /// `None` disables it.
    pub auto_compaction: Option<AutoCompaction>,
    /// In log entries.
    pub snapshot_count: u64,
    pub maintenance: MaintenanceConfig,
    /// `None` disables it.
    pub archive: Option<ArchiveConfig>,
    pub caches: Caches,
    /// With `None`, the number follows from the host.
    pub client_threads: Option<usize>,
    /// Whether to set `SO_REUSEPORT`.
    pub reuse_port: bool,
    /// Whether to lock the process's memory with `mlockall`.
    pub mlock: bool,
    pub heartbeat_interval_ms: u32,
    pub election_timeout_ms: u32,
    pub max_request_bytes: u32,
    pub max_txn_ops: u32,
    pub client_limits: Vec<ClientLimit>,
    pub http: HttpConfig,
    pub grpc: GrpcConfig,
    pub auth: AuthConfig,
    pub log: LogConfig,
    /// Messages to log once logging is set up.
    pub notices: Vec<Notice>,
}

/// Settings of the HTTP endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpConfig {
    /// For HTTP only. If there are any, `listen_client_urls` are for gRPC only.
    pub listen_http_urls: Vec<Url>,
    /// For metrics and health checks only.
    pub listen_metrics_urls: Vec<Url>,
    pub gateway: bool,
    pub cors: Cors,
    /// Allowed host names in requests. Empty allows any.
    pub host_whitelist: Vec<String>,
    pub console: ConsoleConfig,
}

/// The origins of web pages that `--cors` allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cors {
    Any,
    /// By default none.
    Listed(Vec<String>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrpcConfig {
    /// Per connection.
    pub max_concurrent_streams: u32,
    pub keepalive_min_time: Duration,
    pub keepalive_interval: Duration,
    pub keepalive_timeout: Duration,
    /// Whether to record a latency histogram per method.
    pub extensive_metrics: bool,
    /// Whether the metrics have a series for each tenant.
    pub names_tenants: bool,
    /// Whether they have one for each item of a module's gauge.
    pub names_items: bool,
    /// A unary request that takes longer is logged.
    pub warning_duration: Duration,
    /// `None` disables it.
    pub request_log: Option<RequestLogConfig>,
    /// The interval between progress notifications for watchers that request them.
    pub watch_progress_notify_interval: Duration,
    /// `None` disables it.
    pub tracing: Option<DistributedTracing>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterState {
    New,
    Existing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    pub level: LogLevel,
    pub format: LogFormat,
    /// Never empty, and without duplicates.
    pub outputs: Vec<LogOutput>,
    /// Rotation of the single file output.
    pub rotation: Option<LogRotation>,
}

/// Settings for background maintenance of the log and the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MaintenanceConfig {
    /// Entries kept after a snapshot, for slightly lagging followers.
    pub kept_entries: u64,
    /// The size above which fewer entries are kept.
    pub kept_bytes: u64,
    /// Entries that take longer to apply are logged.
    pub slow_apply: Duration,
    /// Defragment at startup if that would free at least this much.
    pub defragment_from_bytes: Option<u64>,
    pub auto_defragment: bool,
    pub auto_disarm: bool,
    pub early_compaction: bool,
    pub hash_checks: HashChecksConfig,
}

/// The minimum log level. The flag's `panic` and `fatal` both log only errors that stop the
/// process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
    Fatal,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object per line, as zap writes it.
    Json,
    /// Columns separated by tabs.
    Console,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogOutput {
    Stderr,
    Stdout,
    File(PathBuf),
}

impl Config {
    /// Parses the arguments (without the program name) and the environment.
    ///
    /// # Errors
    /// The first problem found, with a message for standard error and an exit code.
    pub fn from_args_and_environment(
        arguments: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Invocation, ConfigError> {
        let (given, notices) = parse::arguments(arguments)?;
        if let Some(other) = other_invocation(&given) {
            return Ok(other);
        }
        let (given, notices) = complete(given, notices, environment, &Path::to_owned)?;
        Ok(Invocation::Serve(Box::new(Self::of_server(given, notices)?)))
    }

    fn of_server(mut given: FlagValues, mut notices: Vec<Notice>) -> Result<Config, ConfigError> {
        ephemeral::imply(&mut given)?;
        let has_data = has_data(&data_dir(&given), path(&given, "wal-dir").as_deref());
        let check = |given: &FlagValues| Config::check(given, Vec::new()).map(drop);
        beside_file::apply(&mut given, has_data, check, &mut notices);
        notices.extend(given.without_effect());
        notices.extend(duration_as_revisions(&given));
        let config = Config::check(&given, notices)?;
        if !has_data && let Some(problem) = config.unsafe_settings().next() {
            return Err(ConfigError::Unsafe(problem.to_owned()));
        }
        match config.check_peer_urls() {
            // The server waits for the name, and can log that.
            Ok(()) | Err(ConfigError::Unresolved(_)) => Ok(config),
            Err(error) => Err(error),
        }
    }

    fn check(given: &FlagValues, mut notices: Vec<Notice>) -> Result<Config, ConfigError> {
        let log = log_config(given)?;
        let listen_peer_urls = bindable(given, "listen-peer-urls")?;
        let listen_client_urls = bindable(given, "listen-client-urls")?;
        let advertise_peer_urls = reachable(given, "initial-advertise-peer-urls")?;
        let advertise_client_urls = reachable(given, "advertise-client-urls")?;
        let (heartbeat_interval_ms, election_timeout_ms) = intervals(given)?;
        check_is_advertised(given)?;
        let name = text(given, "name");
        let discovery = Discovery::read(given)?;
        let data_dir = data_dir(given);
        let has_data = has_data(&data_dir, path(given, "wal-dir").as_deref());
        let (initial_cluster, member_id, initial_cluster_is_given) =
            cluster_flags(given, &name, discovery.as_ref(), has_data, &mut notices)?;
        let http = http_config(given)?;
        let listen_urls = ListenUrls::new(&listen_client_urls, &http, &listen_peer_urls);
        let security = Security::read(given, &listen_urls, &data_dir, &mut notices)?;
        notices.extend(security.notices(&listen_urls));
        Ok(Config {
            name,
            data_dir,
            is_ephemeral: boolean(given, "ephemeral"),
            wal_dir: path(given, "wal-dir"),
            unsafe_no_fsync: boolean(given, "unsafe-no-fsync"),
            machine_cache_dir: path(given, "machine-cache-dir"),
            listen_client_urls,
            listen_peer_urls,
            advertise_client_urls,
            local_address: feature_gates::local_address(given, &advertise_peer_urls, &mut notices)?,
            advertise_peer_urls,
            security,
            initial_cluster,
            member_id,
            initial_cluster_is_given,
            auto_join: AutoJoin::read(given, discovery.is_some())?,
            discovery,
            initial_cluster_state: cluster_state(given),
            force_new_cluster: boolean(given, "force-new-cluster"),
            drops_v2_keys: !["not-yet", "write-only"].contains(&&*text(given, "v2-deprecation")),
            strict_reconfig_check: boolean(given, "strict-reconfig-check"),
            machine_upgrades: boolean(given, "machine-upgrades"),
            auto_finalise_delay: auto_join::delay_or_never(given, "auto-finalise-delay")?,
            max_learners: unsigned32(given, "max-learners"),
            placement: Placement::read(given, &mut notices)?,
            quota_backend_bytes: signed(given, "quota-backend-bytes"),
            auto_compaction: auto_compaction(given)?,
            snapshot_count: snapshot_count(given),
            maintenance: maintenance_config(given),
            archive: ArchiveConfig::read(given)?,
            caches: caches(given)?,
            client_threads: client_threads(given, &mut notices),
            reuse_port: boolean(given, "socket-reuse-port"),
            mlock: boolean(given, "memory-mlock"),
            heartbeat_interval_ms,
            election_timeout_ms,
            max_request_bytes: at_most(
                given,
                "max-request-bytes",
                limits::REQUEST_BYTES,
                &mut notices,
            ),
            max_txn_ops: unsigned32(given, "max-txn-ops"),
            client_limits: client_limits::parse(&text(given, "client-limits"))?,
            http,
            grpc: grpc_config(given)?,
            auth: AuthConfig::read(given, &mut notices)?,
            log,
            notices,
        })
    }

    /// Checks that a new member's peer URLs match in both flags. A host name matches the address that
    /// it resolves to. Blocks on DNS.
    ///
    /// # Errors
    /// They differ, or `Unresolved` if that is not known yet.
    pub fn check_peer_urls(&self) -> Result<(), ConfigError> {
        // If the member joins or has data, the cluster already has its peer URLs, which may have
        // been updated.
        if self.initial_cluster_state != ClusterState::New
            || has_data(&self.data_dir, self.wal_dir.as_deref())
        {
            return Ok(());
        }
        let own = self.initial_cluster.member(&self.name);
        let in_cluster = own.map_or(&[][..], |member| &member.peer_urls);
        if Url::same_addresses(in_cluster, &self.advertise_peer_urls)? {
            return Ok(());
        }
        Err(ConfigError::PeerUrls {
            name: self.name.clone(),
            in_cluster: url::join(in_cluster),
            advertised: url::join(&self.advertise_peer_urls),
        })
    }

    /// The reasons for which this member would not have started without its data.
    pub fn unsafe_settings(&self) -> impl Iterator<Item = &str> {
        self.notices.iter().filter_map(|notice| match notice {
            Notice::Unsafe { problem } => Some(problem.as_str()),
            _ => None,
        })
    }

    pub fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms.into())
    }

    /// The quota in bytes, or `None` if it is disabled.
    pub fn quota_bytes(&self) -> Option<u64> {
        u64::try_from(effective_quota(self.quota_backend_bytes)).ok()
    }

    /// Whether the member has the default name.
    pub fn has_default_name(&self) -> bool {
        self.name == DEFAULT_NAME
    }
}

/// The quota for a value of `--quota-backend-bytes`. A negative one disables it.
pub fn effective_quota(flag: i64) -> i64 {
    match flag {
        // etcd's default.
        0 => 2 << 30,
        given => given,
    }
}

fn http_config(given: &FlagValues) -> Result<HttpConfig, ConfigError> {
    // A wildcard is stored as an empty list.
    let list = |flag: &str| -> Vec<String> {
        let text = text(given, flag);
        let names: Vec<&str> = text.split(',').filter(|name| !name.is_empty()).collect();
        if names.contains(&"*") {
            Vec::new()
        } else {
            names.into_iter().map(str::to_owned).collect()
        }
    };
    let is_any = text(given, "cors").split(',').any(|origin| origin == "*");
    let origins = list("cors").iter().map(|origin| url::origin_as_sent(origin)).collect();
    let cors = if is_any { Cors::Any } else { Cors::Listed(origins) };
    Ok(HttpConfig {
        listen_http_urls: bindable(given, "listen-client-http-urls")?,
        listen_metrics_urls: bindable(given, "listen-metrics-urls")?,
        gateway: boolean(given, "enable-grpc-gateway"),
        cors,
        host_whitelist: list("host-whitelist"),
        console: ConsoleConfig::read(given),
    })
}

/// etcd's `minWatchProgressInterval`. Smaller values are raised to it.
const MIN_WATCH_PROGRESS_NOTIFY_INTERVAL: Duration = Duration::from_millis(100);

fn grpc_config(given: &FlagValues) -> Result<GrpcConfig, ConfigError> {
    // As in etcd, 0 selects grpc-go's default.
    let or = |flag: &str, default: u64| match duration(given, flag) {
        Duration::ZERO => Duration::from_secs(default),
        other => other,
    };
    Ok(GrpcConfig {
        max_concurrent_streams: match unsigned32(given, "max-concurrent-streams") {
            0 => u32::MAX,
            streams => streams,
        },
        keepalive_min_time: or("grpc-keepalive-min-time", 300),
        keepalive_interval: or("grpc-keepalive-interval", 7_200),
        keepalive_timeout: or("grpc-keepalive-timeout", 20),
        extensive_metrics: text(given, "metrics") == "extensive",
        names_tenants: boolean(given, "metrics-tenant-names"),
        names_items: boolean(given, "metrics-item-names"),
        warning_duration: duration(given, "warning-unary-request-duration"),
        request_log: RequestLogConfig::read(given)?,
        watch_progress_notify_interval: or("watch-progress-notify-interval", 600)
            .max(MIN_WATCH_PROGRESS_NOTIFY_INTERVAL),
        tracing: DistributedTracing::read(given)?,
    })
}

fn auto_compaction(given: &FlagValues) -> Result<Option<AutoCompaction>, ConfigError> {
    let mode = text(given, "auto-compaction-mode");
    AutoCompaction::parse(&mode, &text(given, "auto-compaction-retention"))
}

/// As in etcd, such a retention is a number of nanoseconds, which no cluster's revision reaches.
fn duration_as_revisions(given: &FlagValues) -> Option<Notice> {
    let flag = "auto-compaction-retention";
    let has_unit = text(given, flag).ends_with(char::is_alphabetic);
    let reason = "--auto-compaction-mode=revision needs a number of revisions, not a duration";
    (has_unit && text(given, "auto-compaction-mode") == "revision")
        .then_some(Notice::WithoutEffect { flag, reason })
}

fn snapshot_count(given: &FlagValues) -> u64 {
    match unsigned(given, "snapshot-count") {
        0 => DEFAULT_SNAPSHOT_COUNT,
        count => count,
    }
}

fn maintenance_config(given: &FlagValues) -> MaintenanceConfig {
    let (kept_entries, kept_bytes) = match unsigned(given, "snapshot-catchup-entries") {
        entries if entries > 0 && given.is_set("snapshot-catchup-entries") => (entries, u64::MAX),
        // Frequent snapshots imply a short log.
        _ => (limits::LOG_KEPT_ENTRIES.min(snapshot_count(given)), limits::LOG_KEPT_BYTES),
    };
    MaintenanceConfig {
        kept_entries,
        kept_bytes,
        slow_apply: duration(given, "warning-apply-duration"),
        defragment_from_bytes: match unsigned(given, "bootstrap-defrag-threshold-megabytes") {
            0 => None,
            mebibytes => Some(mebibytes.saturating_mul(1 << 20)),
        },
        auto_defragment: boolean(given, "auto-defrag"),
        auto_disarm: boolean(given, "auto-disarm"),
        early_compaction: boolean(given, "early-compaction"),
        hash_checks: feature_gates::hash_checks(given),
    }
}

/// The value of a flag that sets a limit. A value above `most` is lowered, with a warning.
fn at_most(given: &FlagValues, flag: &'static str, most: u32, notices: &mut Vec<Notice>) -> u32 {
    let value = unsigned(given, flag);
    if value > most.into() {
        notices.push(Notice::Lowered { flag, given: value, taken: most });
    }
    unsigned32(given, flag).min(most)
}

fn client_threads(given: &FlagValues, notices: &mut Vec<Notice>) -> Option<usize> {
    match at_most(given, "client-threads", limits::MAX_CLIENT_THREADS as u32, notices) {
        0 => None,
        threads => Some(threads as usize),
    }
}

fn caches(given: &FlagValues) -> Result<Caches, ConfigError> {
    let memory_limit_bytes = caches::memory_limit(unsigned(given, "memory-limit-bytes"))?;
    Caches::new(unsigned(given, "cache-bytes"), memory_limit_bytes)
}

fn intervals(given: &FlagValues) -> Result<(u32, u32), ConfigError> {
    let heartbeat_ms = unsigned32(given, "heartbeat-interval");
    let election_ms = unsigned32(given, "election-timeout");
    for (flag, interval) in
        [("heartbeat-interval", heartbeat_ms), ("election-timeout", election_ms)]
    {
        if interval == 0 {
            return Err(ConfigError::Zero(flag));
        }
    }
    if u64::from(heartbeat_ms) * 5 > u64::from(election_ms) {
        return Err(ConfigError::ElectionTooShort { election_ms, heartbeat_ms });
    }
    if election_ms > MAX_ELECTION_TIMEOUT_MS {
        return Err(ConfigError::ElectionTooLong { election_ms, max_ms: MAX_ELECTION_TIMEOUT_MS });
    }
    Ok((heartbeat_ms, election_ms))
}

fn cluster_state(given: &FlagValues) -> ClusterState {
    match text(given, "initial-cluster-state").as_str() {
        "existing" => ClusterState::Existing,
        _ => ClusterState::New,
    }
}

/// Whether the member has files of Instar, or a Raft log of etcd. A first start of etcd that fails
/// leaves only `member/snap` and `member/wal.tmp`, and an installer may create empty directories.
fn has_data(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    let has_log = |directory: &Path| {
        let mut entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        entries.any(|entry| entry.path().extension().is_some_and(|it| it == "wal"))
    };
    let member = data_dir.join("member");
    member.join("identity").exists()
        || has_log(&member)
        || has_log(&member.join("wal"))
        || member.exists() && wal_dir.is_some_and(has_log)
}

/// Returns the initial cluster, this member's ID in it, and whether `--initial-cluster` gave it.
fn cluster_flags(
    given: &FlagValues,
    name: &str,
    discovery: Option<&Discovery>,
    has_data: bool,
    notices: &mut Vec<Notice>,
) -> Result<(InitialCluster, u64, bool), ConfigError> {
    if name.is_empty() {
        return Err(ConfigError::EmptyName);
    }
    let is_given = given.is_set("initial-cluster") && discovery.is_none();
    let knows_peers = has_data || is_given || discovery.is_some();
    notices.extend(deprecated::check_v2_discovery(given, knows_peers)?);
    if is_given {
        match initial_cluster(given, name, &listed_members(given, name), discovery) {
            Ok((cluster, id)) => return Ok((cluster, id, true)),
            Err(error) if !has_data => return Err(error),
            // etcd does not read the flag once it has data, so it may have been wrong for years.
            Err(_) => notices.push(Notice::WithoutEffect {
                flag: "initial-cluster",
                reason: "it is invalid or lacks this member's name, but the member has data",
            }),
        }
    }
    let (cluster, id) = initial_cluster(given, name, &own_pairs(given, name), discovery)?;
    Ok((cluster, id, false))
}

/// `--initial-cluster`. With `--auto-join`, a member that is not in the list is added to it. The
/// list then describes another cluster than that of the others, so the member never founds theirs.
fn listed_members(given: &FlagValues, name: &str) -> String {
    let listed = text(given, "initial-cluster");
    let mut names = listed.split(',').filter_map(|pair| Some(pair.split_once('=')?.0));
    if boolean(given, "auto-join") && !names.any(|it| it == name) {
        return format!("{listed},{}", own_pairs(given, name));
    }
    listed
}

/// This member as `--initial-cluster` would list it.
fn own_pairs(given: &FlagValues, name: &str) -> String {
    let urls = urls(given, "initial-advertise-peer-urls");
    urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}

/// Returns the cluster of these `name=url` pairs, and this member's ID in it.
fn initial_cluster(
    given: &FlagValues,
    name: &str,
    pairs: &str,
    discovery: Option<&Discovery>,
) -> Result<(InitialCluster, u64), ConfigError> {
    let token = text(given, "initial-cluster-token");
    let token = discovery.map_or(token.as_str(), Discovery::cluster_token);
    let cluster = InitialCluster::parse(pairs, token)?;
    let member =
        cluster.member(name).ok_or_else(|| ConfigError::LocalName { name: name.to_owned() })?;
    let id = member.id;
    Ok((cluster, id))
}

/// Checks that `--listen-client-urls` comes with `--advertise-client-urls`.
fn check_is_advertised(given: &FlagValues) -> Result<(), ConfigError> {
    let is_listening = given.is_set("listen-client-urls") && !given.is_from_file();
    if is_listening && !given.is_set("advertise-client-urls") {
        Err(ConfigError::UnsetAdvertiseClientUrls)
    } else {
        Ok(())
    }
}

/// Reads listen URLs. As in etcd, each must have an IP address, `localhost` or a socket path.
fn bindable(given: &FlagValues, flag: &'static str) -> Result<Vec<Url>, ConfigError> {
    let urls = urls(given, flag);
    let is_bindable = |url: &Url| url.socket_path().is_some() || url.bind_address().is_some();
    match urls.iter().find(|url| !is_bindable(url)) {
        Some(url) => Err(ConfigError::NotAnAddress { flag, url: url.to_string() }),
        None => Ok(urls),
    }
}

/// Reads advertised URLs. Each must have a host or a socket path.
fn reachable(given: &FlagValues, flag: &'static str) -> Result<Vec<Url>, ConfigError> {
    let urls = urls(given, flag);
    match urls.iter().find(|url| url.host().is_empty() && url.socket_path().is_none()) {
        Some(url) => {
            let (url, urls) = (url.to_string(), url::join(&urls));
            Err(ConfigError::EmptyHost { flag, urls, url })
        }
        None => Ok(urls),
    }
}

fn log_config(given: &FlagValues) -> Result<LogConfig, ConfigError> {
    let level = match text(given, "log-level").as_str() {
        "debug" => LogLevel::Debug,
        "warn" => LogLevel::Warn,
        "error" => LogLevel::Error,
        "panic" | "fatal" => LogLevel::Fatal,
        _ => LogLevel::Info,
    };
    let format = match text(given, "log-format").as_str() {
        "console" => LogFormat::Console,
        _ => LogFormat::Json,
    };
    let text = text(given, "log-outputs");
    let names: Vec<&str> = text.split(',').filter(|name| !name.is_empty()).collect();
    if names.len() > 1 && names.contains(&"default") {
        return Err(ConfigError::LogOutputs);
    }
    let mut outputs: Vec<LogOutput> = names
        .into_iter()
        .map(|name| match name {
            "default" | "stderr" | "systemd/journal" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            path => LogOutput::File(url::file_path(path)),
        })
        .collect();
    if outputs.is_empty() {
        outputs.push(LogOutput::Stderr);
    }
    outputs.sort();
    outputs.dedup();
    let rotation = log_rotation(given, &outputs)?;
    Ok(LogConfig { level, format, outputs, rotation })
}

fn log_rotation(
    given: &FlagValues,
    outputs: &[LogOutput],
) -> Result<Option<LogRotation>, ConfigError> {
    if !boolean(given, "enable-log-rotation") {
        return Ok(None);
    }
    if outputs.iter().filter(|output| matches!(output, LogOutput::File(_))).count() != 1 {
        return Err(ConfigError::LogRotationOutputs);
    }
    let rotation = LogRotation::parse(&text(given, "log-rotation-config-json"));
    rotation.map(Some).map_err(|error| ConfigError::LogRotation(error.to_string()))
}
