//! Limits of client connections and requests.

use std::time::Duration;

/// The kernel's queue of connections that are not yet accepted. The kernel lowers it to
/// `net.core.somaxconn`, so that setting decides, as in Go.
pub const LISTEN_BACKLOG: i32 = 65_535;
/// How long a connection attempt runs before the next address is tried too. Matches Go.
pub const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(300);
/// The timeout for a TLS handshake with a client or peer: etcd's `tlsHandshakeTimeout`.
pub const TLS_HANDSHAKE: Duration = Duration::from_secs(10);
/// The idle time before a TCP keepalive probe. Matches Go.
pub const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// The time before an unanswered keepalive probe is repeated.
pub const TCP_KEEPALIVE_RETRY: Duration = Duration::from_secs(5);
/// The unanswered keepalive probes that end an idle connection, a minute after its last packet.
/// With fewer, packet loss would end the connections of live hosts.
pub const TCP_KEEPALIVE_PROBES: u32 = 9;
/// The time between two checks of an accepted connection that has undelivered data.
pub const TCP_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Those checks happen at multiples of this time, so that the checks of many connections share one wake-up
/// of their thread, but do not all occupy the thread at once.
pub const TCP_CHECK_ALIGNMENT: Duration = Duration::from_millis(100);
/// How long the other host of such a connection must have acknowledged nothing to count as dead.
pub const TCP_SILENCE: Duration = Duration::from_secs(55);
/// The retransmissions that the host must also have left unanswered. The kernel doubles their
/// interval, so no more than three are certain between the first check and `TCP_SILENCE`.
pub const TCP_UNANSWERED_RETRANSMISSIONS: u8 = 3;
/// The same for the probes of a closed receive window. The last one may still be in flight.
pub const TCP_UNANSWERED_WINDOW_PROBES: u8 = 4;
/// How long an outgoing connection may have data that the other host has not acknowledged. The
/// kernel's default is about 15 minutes, also for an address that no longer exists.
pub const TCP_UNACKNOWLEDGED: Duration = Duration::from_secs(30);
/// The host names of a peer's certificate that are looked up at once.
pub const CONCURRENT_LOOKUPS: usize = 8;

/// How often a listener checks whether its revocation list has changed.
pub const REVOCATION_LIST_INTERVAL: Duration = Duration::from_secs(1);
