//! The fuzz targets, one for each kind of untrusted input.

mod bbolt;
mod etcd_wal;
mod grpc;
mod guest_output;
mod http2;
mod json;
mod log;
mod module_calls;
mod module_code;
mod peer;
mod protobuf;
mod requests;
mod snapshot;

pub struct Target {
    pub name: &'static str,
    /// The length limit of an input.
    pub max_bytes: usize,
    /// Valid inputs to start from.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Panics if the parser misbehaves. Returns whether it accepted the input.
    pub check: fn(&[u8]) -> bool,
}

pub static TARGETS: [Target; 13] = [
    bbolt::TARGET,
    etcd_wal::TARGET,
    grpc::TARGET,
    guest_output::TARGET,
    http2::TARGET,
    json::TARGET,
    log::TARGET,
    module_calls::TARGET,
    module_code::TARGET,
    peer::TARGET,
    protobuf::TARGET,
    requests::TARGET,
    snapshot::TARGET,
];
