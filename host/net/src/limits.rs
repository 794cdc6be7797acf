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
/// How long an outgoing connection may have data that the other host has not acknowledged. The
/// kernel's default is about 15 minutes, also for an address that no longer exists.
pub const TCP_UNACKNOWLEDGED: Duration = Duration::from_secs(30);
/// The host names of a peer's certificate that are looked up at once.
pub const CONCURRENT_LOOKUPS: usize = 8;
