//! Configuration errors. Each is one line that says what is wrong and what to do.

use std::path::PathBuf;

use super::archive::ArchiveUrlError;
use super::cluster::ClusterError;
use super::security::CIPHER_SUITES;
use super::url::Unresolved;

/// Why the configuration is invalid. Parsing has no side effects.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("flag provided but not defined: -{0}; `instar --help` lists all flags")]
    Unknown(String),
    #[error("--{flag} cannot be switched on: {reason}; remove the flag")]
    RemovedFeature { flag: &'static str, reason: &'static str },
    #[error(
        "--discovery is not supported, because it uses etcd's v2 API; set --initial-cluster, \
         --discovery-srv, or --discovery-endpoints with --discovery-token"
    )]
    V2Discovery,
    #[error("bad flag syntax: {0}; write --name=value")]
    Syntax(String),
    #[error("flag needs an argument: -{0}; write --{0}=value")]
    NoValue(&'static str),
    #[error("invalid value {text:?} for flag -{flag}: {reason}")]
    Value { flag: &'static str, text: String, reason: String },
    #[error("invalid boolean value {text:?} for -{flag}: parse error; write true or false")]
    Boolean { flag: &'static str, text: String },
    #[error("{0:?} is not a valid flag; flags begin with a dash, and nothing else is expected")]
    NotAFlag(String),
    #[error(
        "{0:?} is not supported; use a gRPC or TCP load balancer (Envoy, HAProxy, a Kubernetes \
         Service), give clients the members as endpoints, or add replicas (`instarctl member add \
         --replica`)"
    )]
    NoProxy(String),
    #[error("{0:?} is not valid UTF-8; flags and their values must be UTF-8")]
    NotUnicode(String),
    #[error(
        "conflicting environment variable is shadowed by corresponding command-line flag \
         (either unset environment variable or disable flag)): {variable}"
    )]
    Conflict { variable: String },
    #[error("invalid value {text:?} for {variable}: {reason}")]
    Variable { variable: String, text: String, reason: String },
    #[error("the configuration file {path} cannot be used: {reason}")]
    File { path: String, reason: String },
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    UnsetAdvertiseClientUrls,
    #[error("expected IP in URL for binding ({url}): give --{flag} an IP address or localhost")]
    NotAnAddress { flag: &'static str, url: String },
    #[error("--{flag} {urls:?} must be \"host:port\" (unexpected empty host ({url}))")]
    EmptyHost { flag: &'static str, urls: String, url: String },
    #[error("--archive-url: {0}; if ETCD_ARCHIVE_URL is meant for another program, unset it")]
    ArchiveUrl(#[from] ArchiveUrlError),
    #[error("--{0} has no effect without --archive-url; set that, or remove the flag")]
    NoArchive(&'static str),
    #[error(
        "--archive-url needs either --archive-recipient, with a public key from `instarctl archive \
         keygen`, or --archive-unencrypted, but not both"
    )]
    ArchiveEncryption,
    #[error(
        "--archive-recipient has a private key; give the public key, which begins with age1, and \
         keep the private one away from the members"
    )]
    ArchivePrivateKey,
    #[error("invalid --archive-retention {0:?}; write days or a duration, such as 7d or 36h, or 0")]
    ArchiveRetention(String),
    #[error("--name is empty; give the member a name")]
    EmptyName,
    #[error("--auto-join cannot be combined with discovery; list the members in --initial-cluster")]
    AutoJoinWithDiscovery,
    #[error("--{0} needs --auto-join")]
    NeedsAutoJoin(&'static str),
    #[error("--{0} must be >0 (set to 0ms)")]
    Zero(&'static str),
    #[error(
        "--election-timeout[{election_ms}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat_ms}ms]"
    )]
    ElectionTooShort { election_ms: u32, heartbeat_ms: u32 },
    #[error(
        "--election-timeout[{election_ms}ms] is too long, and should be set less than {max_ms}ms"
    )]
    ElectionTooLong { election_ms: u32, max_ms: u32 },
    #[error("--cache-bytes[{bytes}] is too small; write at least {least}, or 0 for the default")]
    CacheTooSmall { bytes: u64, least: u64 },
    #[error(
        "--memory-limit-bytes[{bytes}] is too small; write at least {least}, or 0 for the \
         container's limit"
    )]
    MemoryLimitTooSmall { bytes: u64, least: u64 },
    #[error(
        "--cache-bytes[{bytes}] must be below the memory limit of {limit} bytes; lower it, or \
         raise the limit"
    )]
    CacheTooLarge { bytes: u64, limit: u64 },
    #[error(
        "error parsing CompactionRetention: time: invalid duration {0:?}; write 12, 90m or 1h30m"
    )]
    CompactionRetention(String),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(
        "couldn't find local name {name:?} in the initial cluster configuration; \
         --initial-cluster must contain the value of --name"
    )]
    LocalName { name: String },
    #[error(
        "--initial-cluster has {in_cluster} for {name:?}, but --initial-advertise-peer-urls is \
         {advertised}; they must match"
    )]
    PeerUrls { name: String, in_cluster: String, advertised: String },
    #[error("cannot compare --initial-advertise-peer-urls with --initial-cluster: {0}")]
    Unresolved(#[from] Unresolved),
    #[error(
        "multiple discovery or bootstrap flags are set. \
         Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\""
    )]
    MultipleBootstrapFlags,
    #[error("both --discovery-token and --discovery-endpoints must be set")]
    IncompleteRegistry,
    #[error("--discovery-endpoints must not contain empty endpoints")]
    EmptyDiscoveryEndpoint,
    #[error("--discovery-srv-name requires --discovery-srv")]
    ServiceWithoutDomain,
    #[error("--discovery-user has no password; write name:password, or add --discovery-password")]
    NoDiscoveryPassword,
    #[error(
        "enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
         LeaseCheckpoint; add it to --feature-gates, or omit both: Instar always persists lease \
         checkpoints"
    )]
    LeaseCheckpointPersist,
    #[error("--log-outputs cannot combine `default` with other outputs")]
    LogOutputs,
    #[error("--enable-log-rotation requires exactly one file in --log-outputs")]
    LogRotationOutputs,
    #[error("invalid --log-rotation-config-json: {0}")]
    LogRotation(String),
    #[error(
        "a filter of the request log is set, but the log is off; name its file with --request-log"
    )]
    RequestLogFilter,
    #[error("invalid --request-log-rotation-json: {0}")]
    RequestLogRotation(String),
    #[error(
        "TLS key/cert (--cert-file, --key-file) must be provided for client url {0} with HTTPS scheme"
    )]
    NoClientCertificate(String),
    #[error(
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
    )]
    NoMetricsCertificate,
    #[error(
        "cannot listen on TLS for {0}: KeyFile and CertFile are not presented; give --peer-cert-file and --peer-key-file, \
         or --peer-auto-tls"
    )]
    NoPeerCertificate(String),
    #[error(
        "KeyFile and CertFile must both be present[key: {key_file}, cert: {cert_file}]; give both {flags}",
        key_file = .key.display(), cert_file = .cert.display()
    )]
    IncompleteKeyPair { cert: PathBuf, key: PathBuf, flags: String },
    #[error(
        "--{prefix}auto-tls uses a self-signed certificate, so it cannot be combined with \
         --{prefix}client-cert-auth or --{prefix}trusted-ca-file; set --{prefix}cert-file and \
         --{prefix}key-file"
    )]
    SelfSignedAuthority { prefix: &'static str },
    #[error(
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns={common_names:?}, hostnames={hostnames:?}); \
         give --{side}-cert-allowed-cn or --{side}-cert-allowed-hostname"
    )]
    AllowedNames { side: &'static str, common_names: Vec<String>, hostnames: Vec<String> },
    #[error("--{0}-cert-allowed-uri cannot be combined with allowed common names or host names")]
    AllowedUrisAndNames(&'static str),
    #[error(
        "invalid {uri:?} in --{side}-cert-allowed-uri; write scheme://host/path, with * only as \
         the whole last part of the path"
    )]
    AllowedUri { side: &'static str, uri: String },
    #[error("invalid --client-cert-user-from {0:?}; write cn, uri or dns, or a list of them")]
    UserFrom(String),
    #[error(
        "invalid --zone {0:?}; write up to {most} letters, digits and the characters -_./",
        most = crate::limits::ZONE_BYTES
    )]
    Zone(String),
    #[error("invalid --leader-priority {0:?}; write a number, or pairs such as east=2,west=1")]
    LeaderPriority(String),
    #[error("--ephemeral runs one member and keeps nothing, so it cannot be combined with --{0}")]
    NotEphemeral(&'static str),
    #[error("--ephemeral picks a free port, so --{advertised} needs --{listened}")]
    EphemeralUrl { advertised: &'static str, listened: &'static str },
    #[error(
        "--{flag} needs --{prefix}trusted-ca-file: without a CA, the server does not ask for a \
         certificate"
    )]
    NoCertificateToCheck { flag: &'static str, prefix: &'static str },
    #[error("{0}")]
    Unsafe(String),
    #[error("--{flag}: unexpected TLS version {version:?} (must be one of: TLS1.2, TLS1.3)")]
    TlsVersion { flag: &'static str, version: String },
    #[error("min version (TLS1.3) is greater than max version (TLS1.2)")]
    TlsVersions,
    #[error("unexpected TLS cipher suite {0:?}; supported: {suites}", suites = CIPHER_SUITES.join(", "))]
    CipherSuite(String),
    #[error(
        "--cipher-suites has no supported suite, because those without AEAD or forward secrecy are \
         not implemented; add one of {suites}",
        suites = CIPHER_SUITES.join(", ")
    )]
    NoCipherSuite,
    #[error(
        "cipher suites cannot be configured when only TLS1.3 is enabled; leave out --cipher-suites"
    )]
    FixedCipherSuites,
    #[error("auth: invalid auth options in --auth-token: {0}")]
    AuthToken(String),
    #[error("--distributed-tracing-sampling-rate[{0}] must be from 0 to 1000000")]
    SamplingRate(i64),
    #[error("invalid item {item:?} in --client-limits: {reason}")]
    ClientLimit { item: String, reason: &'static str },
}

impl ConfigError {
    /// The exit code: 2 for a command line that cannot be parsed, as in Go, and otherwise 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            ConfigError::Unknown(_)
            | ConfigError::RemovedFeature { .. }
            | ConfigError::Syntax(_)
            | ConfigError::NoValue(_)
            | ConfigError::Value { .. }
            | ConfigError::Boolean { .. } => 2,
            _ => 1,
        }
    }
}
