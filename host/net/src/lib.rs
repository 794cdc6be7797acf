//! Networking that the server and `instarctl` share: TLS, DNS lookups and cluster discovery.

pub mod discovery;
pub mod dns;
pub mod tls;
