//! One direction of a simulated network path: it can be cut, reset, delayed and throttled.
//!
//! Bytes are never lost or reordered, as with TCP. All connections on a path share its bandwidth.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// The maximum size of one socket read.
const CHUNK_BYTES: usize = 64 << 10;
/// The maximum transmission time of a chunk on a throttled path, so that connections share it
/// fairly.
const CHUNK_TIME: Duration = Duration::from_millis(5);
/// The limit on one connection's bytes in flight per direction: Linux's default maximum TCP send
/// buffer.
const IN_FLIGHT_BYTES: usize = 4 << 20;
/// The size of a relay's kernel receive buffer. Autotuning would grow it to megabytes and hide
/// throttling from the sender.
const RECEIVE_BUFFER_BYTES: u32 = 256 << 10;
const LISTEN_BACKLOG: u32 = 1_024;

/// The latency and bandwidth of one direction of a path. The default is as fast as loopback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// The one-way delay: half of the round trip.
    pub delay: Duration,
    /// The maximum random delay that is added to each chunk.
    pub jitter: Duration,
    /// `None`: unlimited.
    pub bytes_per_second: Option<u64>,
}

impl Shape {
    /// The shape that gives this round trip if both directions have it.
    pub fn round_trip(time: Duration) -> Self {
        Self { delay: time / 2, ..Self::default() }
    }

    pub fn throttled(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: Some(bytes_per_second), ..Self::default() }
    }

    fn chunk_bytes(self) -> usize {
        let in_time = |rate| (rate as f64 * CHUNK_TIME.as_secs_f64()) as usize;
        self.bytes_per_second.map_or(CHUNK_BYTES, in_time).clamp(1, CHUNK_BYTES)
    }
}

/// One direction of a path, shared by its connections.
#[derive(Debug, Default)]
pub(super) struct Wire {
    is_cut: watch::Sender<bool>,
    shape: Mutex<Shape>,
    /// When the bytes that were accepted so far will have been transmitted.
    busy_until: Mutex<Option<Instant>>,
    carried: Mutex<Carried>,
    resets: Notify,
}

/// The bytes that a wire has delivered.
#[derive(Debug, Default)]
struct Carried {
    bytes: u64,
    /// The count at which the wire is cut.
    cut_at: Option<u64>,
}

impl Wire {
    pub(super) fn new(shape: Shape) -> Self {
        Self { shape: Mutex::new(shape), ..Self::default() }
    }

    pub(super) fn shape(&self) -> Shape {
        *self.shape.lock()
    }

    /// Applies to bytes that are sent from now on.
    pub(super) fn set_shape(&self, shape: Shape) {
        *self.shape.lock() = shape;
    }

    pub(super) fn is_cut(&self) -> bool {
        *self.is_cut.borrow()
    }

    pub(super) fn set_cut(&self, is_cut: bool) {
        self.is_cut.send_replace(is_cut);
    }

    pub(super) fn carried_bytes(&self) -> u64 {
        self.carried.lock().bytes
    }

    pub(super) fn cut_after(&self, bytes: u64) {
        let mut carried = self.carried.lock();
        carried.cut_at = Some(carried.bytes + bytes);
    }

    /// Closes the open connections. Their bytes in flight are dropped.
    pub(super) fn reset(&self) {
        self.resets.notify_waiters();
    }

    fn note_carried(&self, length: usize) {
        let mut carried = self.carried.lock();
        carried.bytes += length as u64;
        if carried.cut_at.is_some_and(|cut_at| carried.bytes >= cut_at) {
            carried.cut_at = None;
            self.set_cut(true);
        }
    }

    /// Returns once the wire is not cut.
    pub(super) async fn connected(&self) {
        // `wait_for` fails only if the sender is dropped, and `self` owns the sender.
        drop(self.is_cut.subscribe().wait_for(|is_cut| !is_cut).await);
    }

    /// Reserves bandwidth. Returns when the bytes will have been transmitted, and when they arrive.
    fn schedule(&self, bytes: usize) -> (Instant, Instant) {
        let (shape, mut sent) = (self.shape(), Instant::now());
        if let Some(rate) = shape.bytes_per_second {
            let mut busy_until = self.busy_until.lock();
            let takes = Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
            sent = busy_until.map_or(sent, |until| until.max(sent)) + takes;
            *busy_until = Some(sent);
        }
        (sent, sent + shape.delay + shape.jitter.mul_f64(rand::random()))
    }

    /// Relays one direction of a connection. EOF is delayed like data.
    async fn pump(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let window = Semaphore::new(IN_FLIGHT_BYTES);
        // Bounded by `window`. An empty chunk marks EOF.
        let (sender, mut in_flight) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
        let read = async {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let most = self.shape().chunk_bytes();
                // Treat a reset as EOF.
                let length = from.read(&mut buffer[..most]).await.unwrap_or(0);
                window.acquire_many(length as u32).await.expect("never closed").forget();
                let (sent, arrives) = self.schedule(length);
                if sender.send((arrives, buffer[..length].to_vec())).is_err() || length == 0 {
                    return std::future::pending().await;
                }
                // Read one chunk ahead, so that the wire does not go idle when a timer fires late.
                wait_until(sent - CHUNK_TIME).await;
            }
        };
        let write = async {
            while let Some((arrives, chunk)) = in_flight.recv().await {
                wait_until(arrives).await;
                self.connected().await;
                if chunk.is_empty() || to.write_all(&chunk).await.is_err() {
                    return;
                }
                self.note_carried(chunk.len());
                window.add_permits(chunk.len());
            }
        };
        tokio::select! {
            biased;
            () = read => {}
            () = write => {}
        }
    }
}

/// Sleeps until `time`. Skips the timer for a past deadline, which it would round up to the next
/// millisecond.
async fn wait_until(time: Instant) {
    if time > Instant::now() {
        sleep_until(time).await;
    }
}

/// A listener for a relay, on a free loopback port.
pub(super) fn listen() -> std::io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    socket.bind(([127, 0, 0, 1], 0).into())?;
    socket.listen(LISTEN_BACKLOG)
}

/// Connects an accepted connection to `target`, and relays both directions until both are closed.
pub(super) async fn relay(dialer: TcpStream, target: &str, forward: &Wire, back: &Wire) {
    // Simulate the latency of the TCP handshake, which the kernel completed immediately.
    wait_until(Instant::now() + forward.shape().delay + back.shape().delay).await;
    // If the server is down, the dialer sees its connection close instead of "connection refused".
    let Ok(server) = TcpStream::connect(target).await else { return };
    if dialer.set_nodelay(true).and(server.set_nodelay(true)).is_err() {
        return;
    }
    let ((from_dialer, to_dialer), (from_server, to_server)) =
        (dialer.into_split(), server.into_split());
    let pumping = async {
        tokio::join!(forward.pump(from_dialer, to_server), back.pump(from_server, to_dialer))
    };
    tokio::select! {
        biased;
        () = forward.resets.notified() => {}
        () = back.resets.notified() => {}
        _ = pumping => {}
    }
}
