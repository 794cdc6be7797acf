//! Limits of client connections and requests.

use std::time::Duration;

/// The kernel's queue of connections that are not yet accepted. The kernel lowers it to
/// `net.core.somaxconn`, so that setting decides, as in Go.
pub const LISTEN_BACKLOG: i32 = 65_535;
/// How long a connection attempt runs before the next address is tried too. Matches Go.
pub const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(300);
/// The timeout for a TLS handshake with a client or peer: etcd's `tlsHandshakeTimeout`.
pub const TLS_HANDSHAKE: Duration = Duration::from_secs(10);
/// The idle time before TCP keepalive probes, and their interval. Matches Go.
pub const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
