//! The settings of the request log.

use std::path::PathBuf;

use super::error::ConfigError;
use super::log_rotation::LogRotation;
use super::parse::{FlagValues, boolean, path, text};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestLogConfig {
    pub path: PathBuf,
    pub rotation: LogRotation,
    /// Only requests for keys with this prefix are logged.
    pub prefix: String,
    /// Only the requests of this client are logged.
    pub client: Option<String>,
    pub writes_only: bool,
}

impl RequestLogConfig {
    /// `None` if the log is off.
    pub(super) fn read(given: &FlagValues) -> Result<Option<RequestLogConfig>, ConfigError> {
        let (prefix, client) =
            (text(given, "request-log-prefix"), text(given, "request-log-client"));
        let writes_only = boolean(given, "request-log-writes-only");
        let Some(path) = path(given, "request-log") else {
            let has_filter = !prefix.is_empty() || !client.is_empty() || writes_only;
            return if has_filter { Err(ConfigError::RequestLogFilter) } else { Ok(None) };
        };
        let rotation = LogRotation::parse(&text(given, "request-log-rotation-json"))
            .map_err(|error| ConfigError::RequestLogRotation(error.to_string()))?;
        let client = Some(client).filter(|client| !client.is_empty());
        Ok(Some(RequestLogConfig { path, rotation, prefix, client, writes_only }))
    }
}
