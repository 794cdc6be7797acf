//! The distributed tracing flags.

use super::error::ConfigError;
use super::parse::{FlagValues, boolean, signed, text};

/// The maximum sampling rate.
const MILLION: i64 = 1_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DistributedTracing {
    /// `host:port` of the collector.
    pub address: String,
    pub service_name: String,
    /// May be empty.
    pub instance_id: String,
    /// The sampling rate for requests that are not part of a client's trace.
    pub samples_per_million: u32,
}

impl DistributedTracing {
    /// Returns `None` if tracing is off. As in etcd, the other flags are then not validated.
    pub(super) fn read(given: &FlagValues) -> Result<Option<DistributedTracing>, ConfigError> {
        if !boolean(given, "enable-distributed-tracing") {
            return Ok(None);
        }
        let rate = signed(given, "distributed-tracing-sampling-rate");
        let samples = if rate <= MILLION { u32::try_from(rate).ok() } else { None };
        Ok(Some(DistributedTracing {
            address: text(given, "distributed-tracing-address"),
            service_name: text(given, "distributed-tracing-service-name"),
            instance_id: text(given, "distributed-tracing-instance-id"),
            samples_per_million: samples.ok_or(ConfigError::SamplingRate(rate))?,
        }))
    }
}
