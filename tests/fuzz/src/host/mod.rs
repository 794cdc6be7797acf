//! The server's own source files, compiled a second time. Depending on `host` would mean
//! instrumenting all of it, which takes many minutes.

#![allow(dead_code, reason = "the targets use only the parsers in these files")]

#[path = "../../../../host/src/apply/events/event.rs"]
pub mod event;
#[path = "../../../../host/src/apply/fields.rs"]
pub mod fields;
pub mod grpc;
#[path = "../../../../host/src/api/http/gateway/json.rs"]
pub mod json;
#[path = "../../../../host/storage/src/log/layout.rs"]
pub mod log_layout;
#[path = "../../../../host/storage/src/log/record.rs"]
pub mod log_record;
pub mod metrics;
