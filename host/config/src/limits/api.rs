//! Limits of client connections and requests.

use std::time::Duration;

/// Concurrent client connections. Further ones are closed on accept.
pub const CLIENT_CONNECTIONS: usize = 50_000;
/// The file descriptors that client connections leave to the member's own files and its peers: an
/// eighth of the limit on open files, within these bounds. The lower one is etcd's.
pub const RESERVED_DESCRIPTORS: (usize, usize) = (150, 1_024);
/// Connections that `--listen-metrics-urls` accepts beyond the limit on client connections, so that
/// health probes still succeed.
pub const METRICS_CONNECTIONS: usize = 16;
/// Accepted connections that wait for a worker thread. At the limit, accepting pauses.
pub const ACCEPTED_CONNECTIONS: usize = 1_024;
/// The kernel's queue of connections that are not yet accepted. The kernel lowers it to
/// `net.core.somaxconn`, so that setting decides, as in Go.
pub const LISTEN_BACKLOG: i32 = 65_535;
/// How long a connection attempt runs before the next address is tried too. Matches Go.
pub const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(300);
/// The backoff after `accept` fails, for example for lack of file descriptors.
pub const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The timeout for a connection's first bytes, and for the headers of an HTTP/1.1 request. Matches
/// grpc-go.
pub const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for a TLS handshake with a client or peer: etcd's `tlsHandshakeTimeout`.
pub const TLS_HANDSHAKE: Duration = Duration::from_secs(10);
/// Early pings that are tolerated before a connection is closed: grpc-go's `maxPingStrikes`.
pub const PING_STRIKES: u32 = 2;
/// The minimum interval between pings while no call is open: grpc-go's `defaultPingTimeout`.
pub const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
/// The in-process pipe between the gateway and the gRPC server, per direction.
pub const GATEWAY_PIPE_BYTES: usize = 64 << 10;
/// The connection window for responses on that pipe. It holds the windows of 256 calls, so that a
/// response that an HTTP/2 client reads slowly, such as a backup, does not block its other calls.
pub const GATEWAY_WINDOW_BYTES: u32 = 16 << 20;
/// The maximum size of a gateway JSON value, as a multiple of the request limit. It allows for
/// base64 and field names.
pub const GATEWAY_JSON_FACTOR: usize = 4;
/// Lines of a streaming response that are queued for an HTTP client.
pub const GATEWAY_LINES: usize = 4;
/// The idle time before TCP keepalive probes, and their interval. Matches Go.
pub const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// Unsent bytes in a client's socket (`TCP_NOTSENT_LOWAT`). The rest waits in HTTP/2, where a watch
/// event can overtake a list. Without a limit the kernel queues up to 4 MiB ahead of the event.
pub const UNSENT_SOCKET_BYTES: u32 = 128 << 10;
/// The size of one message of the Snapshot RPC. Matches etcd.
pub const CLIENT_SNAPSHOT_CHUNK_BYTES: usize = 32 << 10;
/// The size of a backup's writes, and how many of them wait for the client.
pub const BACKUP_WRITE_BYTES: usize = 256 << 10;
pub const BACKUP_QUEUED_WRITES: usize = 4;
/// Concurrent calls on one connection. Further calls wait, and deadlock if the open calls (such as
/// Lock) depend on them.
pub const CONCURRENT_CALLS: u32 = 65_536;
/// Concurrent calls per worker thread, divided among connections by `fair_share`. Further calls are
/// rejected. A waiting call takes about 10 KiB.
pub const OPEN_CALLS: usize = 262_144;
/// Concurrent calls that a connection is always allowed.
pub const MIN_CALLS: usize = 64;
/// Distinct client versions in the metrics, per worker thread. Further versions share one label.
pub const CLIENT_VERSIONS: usize = 16;
/// The length of a client version label.
pub const CLIENT_VERSION_BYTES: usize = 32;
/// The size of a request's headers, as HTTP/2 counts it.
pub const HEADER_LIST_BYTES: u32 = 16 << 10;
/// The read buffer of an HTTP/1.1 connection. A request's headers must fit in it.
pub const HTTP1_BUFFER_BYTES: usize = 16 << 10;
/// The initial flow control window of a call. After a large request it grows to half of the
/// connection's window.
pub const CALL_WINDOW_BYTES: u32 = 64 << 10;
/// The initial flow control window of a connection.
pub const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// The connection window after a large request, so that several such requests share one round trip.
pub const WIDE_CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Connections in the whole server that may have the wide window: 512 MiB in total. Others keep the
/// initial window.
pub const WIDE_CONNECTIONS: usize = 64;
/// The budget for the overhead of unread request frames, which h2 counts as 256 bytes per small
/// frame. Each call needs room for its first frame.
pub const SMALL_FRAMES_BYTES: usize = 256 * CONCURRENT_CALLS as usize;
/// Small writes, such as a frame header, that a connection holds back to coalesce with the next
/// write.
pub const COALESCED_WRITE_BYTES: usize = 1 << 10;
/// How long a client may make no progress while it sends a message.
pub const RECEIVE_STALL: Duration = Duration::from_secs(60);
/// How long a client may make no progress while it receives a message.
pub const SEND_STALL: Duration = Duration::from_secs(60);
/// The HTTP/2 send buffer of one call.
pub const SEND_BUFFER_BYTES: usize = 64 << 10;
/// Messages up to this size are queued without waiting for the client's window.
pub const SMALL_MESSAGE_BYTES: usize = 4 << 10;
/// Unread responses on one connection, other than those of range reads and backups. Above this size
/// no new call starts.
pub const UNREAD_RESPONSES_BYTES: usize = 4 << 20;
/// Unread messages on one stream. Above this size nothing more is queued; a single message may be
/// larger.
pub const STREAM_QUEUE_BYTES: usize = 64 << 10;
/// Event bytes that a stream sends directly before it checks the client's window again.
pub const DIRECT_SEND_BYTES: usize = 8 << 10;
/// Tokens whose last use a member tracks, at about 100 bytes each. Above this, some tokens expire
/// relative to when they were issued.
pub const TOKENS_IN_USE: usize = 100_000;
/// The allowance for gRPC framing on top of `--max-request-bytes`: etcd's `grpcOverheadBytes`.
pub const GRPC_OVERHEAD_BYTES: usize = 512 << 10;
/// The largest message that gRPC's length prefix and its clients support.
pub const RESPONSE_MESSAGE_BYTES: usize = i32::MAX as usize;

/// Attempts of a request that users or roles change under. Each further one needs another change while it is
/// in flight.
pub const AUTH_ATTEMPTS: u32 = 1_000;
