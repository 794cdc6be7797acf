//! The API's static configuration.

use std::time::Duration;

use instar_config::{AuthConfig, GrpcConfig, HttpConfig};
pub use instar_console::File as ConsoleFile;
use instar_net::tls::CertificateFile;

/// This member's IDs, and the flags that the API needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub cluster_id: u64,
    pub member_id: u64,
    /// The maximum size of the log entry for a client request.
    pub max_request_bytes: u32,
    /// The budget for messages larger than a call's window that are being received or processed.
    pub large_messages_bytes: usize,
    /// The interval at which a stream that requires a leader checks for one.
    pub election_timeout: Duration,
    pub http: HttpConfig,
    pub grpc: GrpcConfig,
    pub auth: AuthConfig,
    /// Shorter TTLs are raised to this.
    pub minimum_lease_ttl_s: i64,
    /// Whether clients may replace the state machine.
    pub machine_upgrades: bool,
    /// The certificates whose expiry is a metric.
    pub certificate_files: Vec<CertificateFile>,
    pub build: Build,
}

/// What the binary passes to the library, so that a change to it does not recompile the library.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Build {
    /// The git commit that the binary was built from.
    pub commit: &'static str,
    /// The pages of the web console.
    pub console_files: Vec<ConsoleFile>,
}

impl Settings {
    pub(crate) fn for_console(&self) -> instar_console::Settings {
        instar_console::Settings {
            read_only: self.http.console.read_only,
            host_names: self.http.console.host_names.clone(),
            member_id: self.member_id,
            commit: self.build.commit,
        }
    }
}
