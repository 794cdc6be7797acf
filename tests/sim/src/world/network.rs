//! TCP between the hosts. turmoil delivers and delays the segments; this module adds partitions,
//! throttling and resets.
//!
//! turmoil's own partitions drop segments, and it does not retransmit them. Here a partition delays
//! the bytes until it ends, as TCP does, and a reset is a separate fault.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use instar_env::simulator::{Connection, Listener, Pending};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

use super::link::Link;
use super::names::Names;
use super::stalls::{Flow, SMALL_WRITE_BYTES, Stalls};
use super::{HOST_NAMES, HOSTS, Member, libc_calls, world};

pub const CLIENT_PORT: u16 = 2379;
pub const PEER_PORT: u16 = 2380;

#[derive(Default)]
pub struct Network {
    pub names: Names,
    pub stalls: Stalls,
    links: [[Link; HOSTS]; HOSTS],
    pub(super) has_readers: Cell<bool>,
    /// The sockets of each host.
    sockets: [RefCell<Vec<Weak<dyn Close>>>; HOSTS],
}

/// A socket that is closed when its process ends, even if a thread still holds it.
#[derive(Debug)]
struct Descriptor<T>(Mutex<Option<T>>);

impl<T: 'static> Descriptor<T> {
    fn open(socket: T) -> Arc<Self> {
        let descriptor = Arc::new(Self(Mutex::new(Some(socket))));
        let mut sockets = world().network.sockets[current_host()].borrow_mut();
        sockets.retain(|socket| socket.strong_count() > 0);
        sockets.push(Arc::downgrade(&descriptor) as Weak<dyn Close>);
        descriptor
    }

    fn lock(&self) -> MutexGuard<'_, Option<T>> {
        self.0.lock()
    }
}

trait Close {
    fn close(&self);
}

impl<T: 'static> Close for Descriptor<T> {
    fn close(&self) {
        self.lock().take();
    }
}

impl Network {
    pub fn link(&self, from: usize, to: usize) -> &Link {
        &self.links[from][to]
    }

    /// Cuts both directions.
    pub fn cut(&self, one: usize, other: usize, duration: Duration) {
        self.link(one, other).cut.set((), duration);
        self.link(other, one).cut.set((), duration);
    }

    pub fn reset(&self, one: usize, other: usize) {
        self.link(one, other).resets.update(|resets| resets + 1);
        self.link(other, one).resets.update(|resets| resets + 1);
    }

    /// Sets the longest delay between two hosts.
    pub fn set_latency(&self, one: usize, other: usize, longest: Duration) {
        let (one, other) = (HOST_NAMES[one], HOST_NAMES[other]);
        world().between_ticks(move |sim| sim.set_link_max_message_latency(one, other, longest));
    }

    pub fn heal(&self) {
        self.names.heal();
        self.stalls.heal();
        for (from, links) in self.links.iter().enumerate() {
            for (to, link) in links.iter().enumerate() {
                link.cut.clear();
                link.bytes_per_second.clear();
                link.drops_large_writes.clear();
                if from < to {
                    self.set_latency(from, to, world().plan.network_latency);
                }
            }
        }
    }

    /// Closes the sockets that the current host's last process has left.
    pub(super) fn close_sockets(&self) {
        self.stalls.open.borrow_mut().retain(|flow| flow.to.0 != current_host());
        self.sockets[current_host()]
            .take()
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|it| it.close());
    }

    /// Wakes the readers of the links that are open again.
    pub(super) fn wake_readers(&self) {
        if !self.has_readers.take() {
            return;
        }
        self.links.iter().flatten().for_each(Link::wake_readers);
        self.stalls.wake_readers();
    }
}

fn current_host() -> usize {
    libc_calls::current_host().expect("only hosts use sockets")
}

/// Connects the current host to another.
pub async fn connect(remote: usize, port: u16) -> io::Result<Box<dyn Connection>> {
    let own = current_host();
    if !world().members[remote].is_deployed() {
        return Err(io::ErrorKind::HostUnreachable.into());
    }
    poll_fn(|cx| world().network.link(own, remote).poll_open(cx)).await;
    let connected = TcpStream::connect((HOST_NAMES[remote], port)).await;
    poll_fn(|cx| world().network.link(remote, own).poll_open(cx)).await;
    Socket::boxed(connected?, remote)
}

pub(super) fn listen(port: u16) -> io::Result<Box<dyn Listener>> {
    let bound = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).now_or_never();
    let listener = Arc::new(bound.expect("turmoil binds without waiting")?);
    Ok(Box::new(Listening(Descriptor::open(listener))))
}

struct Listening(Arc<Descriptor<Arc<TcpListener>>>);

impl std::fmt::Debug for Listening {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Listening")
    }
}

impl Listener for Listening {
    fn accept(&self) -> Pending<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async {
            let listener = self.0.lock().clone().ok_or(io::ErrorKind::NotConnected)?;
            let (stream, from) = listener.accept().await?;
            let remote = HOST_NAMES.iter().position(|name| turmoil::lookup(*name) == from.ip());
            Socket::boxed(stream, remote.expect("the connection comes from a host"))
        })
    }
}

#[derive(Debug)]
struct Socket {
    stream: Arc<Descriptor<TcpStream>>,
    own: usize,
    remote: usize,
    resets: u32,
    /// The direction that this end reads.
    flow: Flow,
}

impl Drop for Socket {
    fn drop(&mut self) {
        world().network.stalls.open.borrow_mut().retain(|flow| *flow != self.flow);
    }
}

impl Socket {
    fn boxed(stream: TcpStream, remote: usize) -> io::Result<Box<dyn Connection>> {
        let own = current_host();
        let resets = world().network.link(remote, own).resets.get();
        let (from, to) = ((remote, stream.peer_addr()?.port()), (own, stream.local_addr()?.port()));
        let flow = Flow { from, to };
        if from.1 == PEER_PORT || to.1 == PEER_PORT {
            world().network.stalls.open.borrow_mut().push(flow);
        }
        Ok(Box::new(Self { stream: Descriptor::open(stream), own, remote, resets, flow }))
    }

    /// The tasks of a killed process run until the end of the tick, but nobody hears them.
    fn poll_usable(&self) -> Poll<io::Result<()>> {
        if world().members.get(self.own).is_some_and(Member::is_killed) {
            return Poll::Pending;
        }
        Poll::Ready(if self.incoming().resets.get() == self.resets {
            Ok(())
        } else {
            Err(io::ErrorKind::ConnectionReset.into())
        })
    }

    fn poll_stream<T>(
        &self,
        poll: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        poll(Pin::new(self.stream.lock().as_mut().ok_or(io::ErrorKind::NotConnected)?))
    }

    fn incoming(&self) -> &'static Link {
        world().network.link(self.remote, self.own)
    }
}

impl Connection for Socket {}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (link, before) = (self.incoming(), buffer.filled().len());
        ready!(link.poll_open(cx));
        ready!(world().network.stalls.poll_open(self.flow, cx));
        ready!(self.poll_usable())?;
        ready!(self.poll_stream(|it| it.poll_read(cx, buffer)))?;
        if let Some(rate) = link.bytes_per_second.get() {
            let bytes = (buffer.filled().len() - before) as u64;
            link.cut.set((), Duration::from_secs(bytes) / rate);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_usable())?;
        let written = ready!(self.poll_stream(|it| it.poll_write(cx, bytes)))?;
        world().trace.record(self.remote as u64, &bytes[..written]);
        let large_writes = &world().network.link(self.own, self.remote).drops_large_writes;
        if written > SMALL_WRITE_BYTES && large_writes.get().is_some() {
            world().network.stalls.stall(self.flow.reversed(), large_writes.left());
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_stream(|it| it.poll_shutdown(cx))
    }
}
