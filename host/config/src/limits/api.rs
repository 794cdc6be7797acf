//! Limits of client connections and requests.

use std::time::Duration;

// What clients may do to the server (`api`).

/// Client connections at the same time; further ones are closed as soon as they are accepted.
pub const CLIENT_CONNECTIONS: usize = 50_000;
/// Connections that are accepted, and wait for their runtime to take them. Beyond it no more are accepted.
pub const ACCEPTED_CONNECTIONS: usize = 1_024;
/// Connections that the kernel keeps until they are accepted.
pub const LISTEN_BACKLOG: i32 = 4_096;
/// How long accepting rests after it failed, as it does without a free file descriptor.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long a connection may take to say its first bytes, and HTTP/1.1 the headers of its next request. grpc-go's.
pub const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a handshake of TLS may take, with clients and with peers: etcd's tlsHandshakeTimeout.
pub const TLS_HANDSHAKE: Duration = Duration::from_secs(10);
/// Pings that come too early, and are forgiven before a connection is closed: grpc-go's `maxPingStrikes`.
pub const PING_STRIKES: u32 = 2;
/// How far apart pings have to be while no call is open: grpc-go's `defaultPingTimeout`.
pub const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
/// What lies between the gateway and the gRPC server in this process, a direction, in bytes.
pub const GATEWAY_PIPE_BYTES: usize = 64 << 10;
/// A JSON value that a client sends the gateway, as a multiple of the largest request: base64 and names take room.
pub const GATEWAY_JSON_FACTOR: usize = 4;
/// Lines of a stream's answer that wait for an HTTP client to read.
pub const GATEWAY_LINES: usize = 4;
/// Silence after which the kernel asks whether the other end of a connection is still there, and how often: Go's.
pub const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// One message of a client's snapshot: etcd's.
pub const CLIENT_SNAPSHOT_CHUNK_BYTES: usize = 32 << 10;
/// What is read of a client's snapshot at once.
pub const CLIENT_SNAPSHOT_READ_BYTES: usize = 512 << 10;
/// Calls at the same time on one connection. A client that wants more has to wait: for good, if those that are open wait
/// for what it would do next, as for a lock.
pub const CONCURRENT_CALLS: u32 = 65_536;
/// Calls at the same time of one client runtime, of which each connection has its fair share; further ones are refused.
/// One that waits takes some 10 KiB.
pub const OPEN_CALLS: usize = 262_144;
/// Calls that a connection may have open however many others have.
pub const LEAST_CALLS: usize = 64;
/// Versions of clients whose calls the metrics tell apart, for each client runtime; those of further ones are one more.
pub const CLIENT_VERSIONS: usize = 16;
/// Such a version, in bytes.
pub const CLIENT_VERSION_BYTES: usize = 32;
/// All headers of one request, in bytes, as HTTP/2 counts them.
pub const HEADER_LIST_BYTES: u32 = 16 << 10;
/// What HTTP/1.1 keeps of one connection, in bytes; a request's head has to fit.
pub const HTTP1_BUFFER_BYTES: usize = 16 << 10;
/// What a client may send for one call before the server has read any of it, in bytes. Once it has sent a larger request: half
/// of the connection's window.
pub const CALL_WINDOW_BYTES: u32 = 64 << 10;
/// The same for all calls of one connection.
pub const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// The same once a client has sent a large request: several such requests then take one round trip together.
pub const WIDE_CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Connections of the whole server that have that window at the same time: 512 MiB in all. Others keep the first one.
pub const WIDE_CONNECTIONS: usize = 64;
/// What the frames of requests that no call has read yet may cost beyond their content, in bytes: HTTP/2's own count,
/// of 256 for a small frame. Each call needs room for its first one.
pub const SMALL_FRAMES_BYTES: usize = 256 * CONCURRENT_CALLS as usize;
/// Small writes of a connection that are held back for the next one, in bytes: the head of a frame, and more.
pub const HELD_WRITE_BYTES: usize = 1 << 10;
/// Messages that do not fit a call's window, all those together that are being received or worked on, in KiB.
/// Further ones have to wait.
pub const LARGE_MESSAGES_KIB: usize = 512 << 10;
/// How long a client may make no progress with a message that it sends.
pub const RECEIVE_STALL: Duration = Duration::from_secs(60);
/// How long a client may make no progress with a message that it is sent.
pub const SEND_STALL: Duration = Duration::from_secs(60);
/// What may wait in HTTP/2's buffers for one call, in bytes.
pub const SEND_BUFFER_BYTES: usize = 64 << 10;
/// A message of up to this many bytes is not worth waiting for the client's window.
pub const SMALL_MESSAGE_BYTES: usize = 4 << 10;
/// Answers of one connection that wait for its client to read, in bytes. Beyond it no further call is begun.
pub const UNREAD_ANSWERS_BYTES: usize = 4 << 20;
/// Messages of one stream that wait for its client to read, in bytes. Beyond it the stream is given no more; a single
/// message may be larger.
pub const STREAM_QUEUE_BYTES: usize = 64 << 10;
/// Events of one stream that are sent without a look at the client's window, before one is sent with it; in bytes.
pub const LOAN_BYTES: usize = 8 << 10;
/// Queries of one connection at the same time that may touch many rows; counted until their answers are sent. And those that
/// all calls of Lock and Election of one client runtime make.
pub const HEAVY_QUERIES: usize = 16;
/// Tokens of users of which a member knows when they were last used; each takes a hundred bytes. Beyond that some count from
/// when they were given out.
pub const TOKENS_IN_USE: usize = 100_000;
/// What gRPC may add to a request of --max-request-bytes, in bytes: etcd's grpcOverheadBytes.
pub const GRPC_OVERHEAD_BYTES: usize = 512 << 10;
/// The largest message that gRPC's prefix and its clients can take, in bytes.
pub const ANSWER_MESSAGE_BYTES: usize = i32::MAX as usize;
