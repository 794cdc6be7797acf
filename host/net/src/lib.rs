//! Networking that the server and `instarctl` share: sockets, TLS, DNS and cluster discovery.

pub mod discovery;
pub mod dns;
mod limits;
pub mod socket;
pub mod tls;
