//! An accepted TCP connection, which ends when the other host stops acknowledging data.
//!
//! Keepalive probes find a dead host only on an idle connection. With data in flight, the kernel
//! retransmits for about 15 minutes. `TCP_USER_TIMEOUT` would shorten that, but it also ends the
//! connection of a live client that does not read, such as a process in a debugger. A task therefore
//! reads the kernel's counters while the connection has undelivered data.
//!
//! Invariants:
//! - A host that acknowledges retransmissions or window probes keeps its connection.
//! - A write makes no additional system call, and an idle connection has no timer.
//! - The task uses the descriptor only while the socket is open.

use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use instar_config::logging;
use instar_env::tick;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::sleep_until;

use crate::limits;

/// An accepted TCP connection that is registered with a runtime.
#[derive(Debug)]
pub struct Accepted {
    /// Declared first, so that it is dropped before the socket is closed.
    monitor: Monitor,
    tcp: TcpStream,
}

#[derive(Debug)]
struct Monitor {
    shared: Arc<Shared>,
    task: AbortHandle,
}

#[derive(Debug)]
struct Shared {
    /// `None` once the socket may be closed.
    descriptor: Mutex<Option<RawFd>>,
    written: Notify,
}

impl Accepted {
    /// Must be called on the runtime that serves the connection.
    pub fn new(tcp: TcpStream) -> Accepted {
        let descriptor = Mutex::new(Some(tcp.as_raw_fd()));
        let shared = Arc::new(Shared { descriptor, written: Notify::new() });
        let task = tokio::spawn(shared.clone().monitor()).abort_handle();
        Accepted { monitor: Monitor { shared, task }, tcp }
    }

    pub fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Stops monitoring the connection.
    pub fn into_tcp(self) -> TcpStream {
        self.tcp
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        *self.shared.descriptor.lock() = None;
        self.task.abort();
    }
}

impl Shared {
    async fn monitor(self: Arc<Self>) {
        if let Err(error) = self.close_when_dead().await {
            logging::debug!(%error, "stopped monitoring a connection");
        }
    }

    async fn close_when_dead(&self) -> io::Result<()> {
        loop {
            self.written.notified().await;
            let mut silence = Silence::default();
            loop {
                let rest = limits::TCP_CHECK_INTERVAL - limits::TCP_CHECK_ALIGNMENT;
                sleep_until((tick::next(limits::TCP_CHECK_ALIGNMENT) + rest).into()).await;
                match silence.judge(self.with_socket(Counters::read)?) {
                    Delivery::Complete => break,
                    Delivery::Pending => {}
                    Delivery::Failed => return self.with_socket(close),
                }
            }
        }
    }

    #[allow(
        unsafe_code,
        reason = "tokio cannot share a socket, and a duplicate costs a descriptor"
    )]
    fn with_socket<T>(&self, action: fn(BorrowedFd<'_>) -> io::Result<T>) -> io::Result<T> {
        let locked = self.descriptor.lock();
        let descriptor = locked.ok_or(io::ErrorKind::NotConnected)?;
        // SAFETY: `Monitor` clears the descriptor under this lock before the socket is closed.
        action(unsafe { BorrowedFd::borrow_raw(descriptor) })
    }
}

/// Wakes the connection's reader and writer, which then drop it.
fn close(socket: BorrowedFd<'_>) -> io::Result<()> {
    let socket = SockRef::from(&socket);
    let mut remote = socket.peer_addr()?.as_socket().ok_or(io::ErrorKind::InvalidInput)?;
    remote.set_ip(remote.ip().to_canonical());
    tracing::warn!(%remote, "closing a connection: the other host does not acknowledge data");
    // Otherwise the kernel would keep the data, and go on retransmitting it.
    socket.set_linger(Some(Duration::ZERO))?;
    socket.shutdown(Shutdown::Both)
}

/// The kernel's state of a connection.
#[derive(Debug, Clone, Copy)]
struct Counters {
    /// Whether any written byte is unsent or unacknowledged.
    has_data: bool,
    since_acknowledgement: Duration,
    /// Retransmissions of the oldest unacknowledged segment.
    retransmissions: u8,
    /// Window probes since the last acknowledgement.
    probes: u8,
}

impl Counters {
    #[cfg(target_os = "linux")]
    #[allow(unsafe_code, reason = "neither socket2 nor rustix reads TCP_INFO")]
    fn read(socket: BorrowedFd<'_>) -> io::Result<Counters> {
        let socket = socket.as_raw_fd();
        let mut queued: libc::c_int = 0;
        let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
        // SAFETY: `tcp_info` holds only integers, so zeros are valid. The kernel writes one `c_int`
        // to `queued`, and at most `length` bytes to `info`.
        let info = unsafe {
            let mut info: libc::tcp_info = std::mem::zeroed();
            let buffer = (&raw mut info).cast();
            if libc::ioctl(socket, libc::TIOCOUTQ, &raw mut queued) != 0
                || libc::getsockopt(socket, libc::SOL_TCP, libc::TCP_INFO, buffer, &mut length) != 0
            {
                return Err(io::Error::last_os_error());
            }
            info
        };
        Ok(Counters {
            has_data: queued > 0,
            since_acknowledgement: Duration::from_millis(info.tcpi_last_ack_recv.into()),
            retransmissions: info.tcpi_retransmits,
            probes: info.tcpi_probes,
        })
    }

    #[cfg(not(target_os = "linux"))]
    fn read(_: BorrowedFd<'_>) -> io::Result<Counters> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Complete,
    Pending,
    Failed,
}

/// Counts what the other host has left unanswered. Time alone proves nothing: the kernel sends to
/// a client that does not read as rarely as every two minutes.
#[derive(Default)]
struct Silence {
    /// The retransmissions that may have been answered. The kernel resets its count only when data
    /// is accepted, and a client without buffer space answers but accepts nothing.
    answered: u8,
}

impl Silence {
    fn judge(&mut self, counters: Counters) -> Delivery {
        if !counters.has_data {
            return Delivery::Complete;
        }
        if counters.since_acknowledgement <= limits::TCP_CHECK_INTERVAL {
            self.answered = counters.retransmissions;
        }
        let unanswered = counters.retransmissions.saturating_sub(self.answered);
        let was_asked = unanswered >= limits::TCP_UNANSWERED_RETRANSMISSIONS
            || counters.probes >= limits::TCP_UNANSWERED_WINDOW_PROBES;
        if was_asked && counters.since_acknowledgement >= limits::TCP_SILENCE {
            Delivery::Failed
        } else {
            Delivery::Pending
        }
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.tcp).poll_write(cx, bytes);
        self.monitor.shared.written.notify_one();
        polled
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.tcp).poll_write_vectored(cx, slices);
        self.monitor.shared.written.notify_one();
        polled
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::fd::AsFd;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// The second at which a connection fails, if it does within an hour. The kernel sends after
    /// `first` seconds, and doubles that delay up to two minutes. `is_answered` gets the number of
    /// each attempt.
    fn failure(first: f64, is_probe: bool, is_answered: impl Fn(u8) -> bool) -> Option<u64> {
        let mut silence = Silence::default();
        let (mut delay, mut next, mut acknowledged) = (first, first, 0.0);
        let (mut attempts, mut unanswered) = (0, 0);
        let interval = limits::TCP_CHECK_INTERVAL.as_secs();
        (1..3_600 / interval).map(|check| check * interval).find(|now| {
            while next <= *now as f64 {
                attempts += 1;
                unanswered += 1;
                if is_answered(attempts) {
                    (acknowledged, unanswered) = (next, 0);
                }
                delay = f64::min(delay * 2.0, 120.0);
                next += delay;
            }
            let counters = Counters {
                has_data: true,
                since_acknowledgement: Duration::from_secs_f64(*now as f64 - acknowledged),
                retransmissions: if is_probe { 0 } else { attempts },
                probes: if is_probe { unanswered } else { 0 },
            };
            silence.judge(counters) == Delivery::Failed
        })
    }

    #[test]
    fn dead_host_is_found_within_a_minute_at_any_round_trip_time() {
        for first in [0.2, 0.3, 0.5, 1.0, 3.0, 6.0] {
            assert_eq!(failure(first, false, |_| false), Some(55), "{first}");
        }
        assert_eq!(failure(0.2, true, |_| false), Some(55));
    }

    #[test]
    fn host_that_answers_but_accepts_nothing_is_kept_until_it_dies() {
        for is_probe in [false, true] {
            assert_eq!(failure(0.2, is_probe, |_| true), None);
            assert_eq!(failure(0.2, is_probe, |attempt| attempt % 2 == 0), None, "with loss");
            // The twelfth attempt is made after 565 s.
            let found = failure(0.2, is_probe, |attempt| attempt <= 12);
            assert!(found.is_some_and(|at| (565..=570 + 8 * 60).contains(&at)), "{found:?}");
        }
    }

    /// A connection whose client has not read, so that a write blocks. Also returns the bytes written.
    async fn blocked() -> (Accepted, TcpStream, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let server = Accepted::new(listener.accept().await.unwrap().0);
        server.tcp.writable().await.unwrap();
        let written = std::iter::from_fn(|| server.tcp.try_write(&[0; 1 << 16]).ok()).sum();
        (server, client, written)
    }

    #[tokio::test]
    async fn counters_show_data_until_the_client_has_read_it() {
        let (mut server, mut client, written) = blocked().await;
        let counters = Counters::read(server.tcp.as_fd()).unwrap();
        assert_eq!(Silence::default().judge(counters), Delivery::Pending);
        client.read_exact(&mut vec![0; written]).await.unwrap();
        // This byte carries the last acknowledgement.
        client.write_u8(1).await.unwrap();
        server.read_u8().await.unwrap();
        let counters = Counters::read(server.tcp.as_fd()).unwrap();
        assert_eq!(Silence::default().judge(counters), Delivery::Complete);
    }

    #[tokio::test]
    async fn closing_wakes_the_reader_and_the_writer_and_releases_the_descriptor() {
        let (server, _client, written) = blocked().await;
        let shared = server.monitor.shared.clone();
        let (mut reader, mut writer) = tokio::io::split(server);
        let more = vec![0; 4 * written];
        let closing = async { shared.with_socket(close) };
        let (read, wrote, closed) =
            tokio::join!(reader.read_u8(), writer.write_all(&more), closing);
        closed.unwrap();
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(wrote.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
        drop((reader, writer));
        assert_eq!(shared.with_socket(close).unwrap_err().kind(), io::ErrorKind::NotConnected);
    }
}
