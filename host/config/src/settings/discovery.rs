//! The discovery flags, an alternative to `--initial-cluster`.

use std::time::Duration;

use super::error::ConfigError;
use super::parse::{FlagValues, boolean, duration, text};

/// How to discover the members of a new cluster. A member that has data skips discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Discovery {
    Dns(DnsDiscovery),
    Registry(Box<RegistryDiscovery>),
}

/// The SRV records of a domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsDiscovery {
    pub domain: String,
    /// Distinguishes several clusters in one domain; may be empty.
    pub service_name: String,
    /// `--initial-cluster-token`.
    pub cluster_token: String,
}

/// etcd's v3 discovery: the new members register in another, running cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryDiscovery {
    /// The new cluster's name in the registry. It also replaces `--initial-cluster-token`.
    pub token: String,
    /// Never empty.
    pub endpoints: Vec<String>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    pub tls: ClientTls,
    pub credentials: Option<Credentials>,
}

/// A client's TLS flags. The first three fields are file paths, and may be empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientTls {
    pub cert: String,
    pub key: String,
    pub cacert: String,
    /// The name to verify server certificates against. If empty, the endpoint's host.
    pub server_name: String,
    pub skip_verify: bool,
    /// Use plaintext unless another TLS option is set.
    pub insecure_transport: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials {
    pub user: String,
    pub password: super::Secret,
}

impl Discovery {
    /// Returns `None` if no discovery flag is set.
    pub(super) fn read(given: &FlagValues) -> Result<Option<Discovery>, ConfigError> {
        let domain = text(given, "discovery-srv");
        let service_name = text(given, "discovery-srv-name");
        let (token, endpoints) =
            (text(given, "discovery-token"), text(given, "discovery-endpoints"));
        let methods = [&text(given, "initial-cluster"), &domain, &endpoints];
        if methods.iter().filter(|method| !method.is_empty()).count() > 1 {
            return Err(ConfigError::MultipleBootstrapFlags);
        }
        if token.is_empty() != endpoints.is_empty() {
            return Err(ConfigError::IncompleteRegistry);
        }
        if domain.is_empty() && !service_name.is_empty() {
            return Err(ConfigError::ServiceWithoutDomain);
        }
        if !domain.is_empty() {
            let cluster_token = text(given, "initial-cluster-token");
            let dns = DnsDiscovery { domain, service_name, cluster_token };
            return Ok(Some(Discovery::Dns(dns)));
        }
        if endpoints.is_empty() {
            return Ok(None);
        }
        let registry = RegistryDiscovery::read(given, token, &endpoints)?;
        Ok(Some(Discovery::Registry(Box::new(registry))))
    }

    /// The token from which member and cluster IDs are derived.
    pub fn cluster_token(&self) -> &str {
        match self {
            Discovery::Dns(dns) => &dns.cluster_token,
            Discovery::Registry(registry) => &registry.token,
        }
    }
}

impl RegistryDiscovery {
    fn read(given: &FlagValues, token: String, endpoints: &str) -> Result<Self, ConfigError> {
        let endpoints: Vec<String> =
            endpoints.split(',').map(|endpoint| endpoint.trim().to_owned()).collect();
        if endpoints.iter().any(String::is_empty) {
            return Err(ConfigError::EmptyDiscoveryEndpoint);
        }
        Ok(Self {
            token,
            endpoints,
            dial_timeout: duration(given, "discovery-dial-timeout"),
            request_timeout: duration(given, "discovery-request-timeout"),
            keepalive_time: duration(given, "discovery-keepalive-time"),
            keepalive_timeout: duration(given, "discovery-keepalive-timeout"),
            tls: ClientTls {
                cert: text(given, "discovery-cert"),
                key: text(given, "discovery-key"),
                cacert: text(given, "discovery-cacert"),
                server_name: String::new(),
                skip_verify: boolean(given, "discovery-insecure-skip-tls-verify"),
                insecure_transport: boolean(given, "discovery-insecure-transport"),
            },
            credentials: credentials(given)?,
        })
    }
}

/// Reads `name:password`, or a separate name and password.
fn credentials(given: &FlagValues) -> Result<Option<Credentials>, ConfigError> {
    let (user, password) = (text(given, "discovery-user"), text(given, "discovery-password"));
    let (user, password) = match user.split_once(':') {
        _ if user.is_empty() => return Ok(None),
        Some((user, inline_password)) if password.is_empty() => {
            (user.to_owned(), inline_password.to_owned())
        }
        _ => (user, password),
    };
    // etcd's help mentions a prompt, but a server is not interactive.
    if password.is_empty() {
        Err(ConfigError::NoDiscoveryPassword)
    } else {
        Ok(Some(Credentials { user, password: password.into() }))
    }
}
