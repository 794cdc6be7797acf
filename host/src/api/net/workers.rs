//! The threads that serve clients: one that accepts, and one for each coordinator, with a single-threaded runtime that
//! keeps its connections until they end.
//!
//! Several runtimes of one thread take half of the processor time that one runtime of several threads does. Connections
//! are dealt out in turn by one thread, and not by the kernel, because the kernel's way (SO_REUSEPORT) would let a
//! second server share the ports.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use instar_config::limits;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::sleep;

use super::connection;
use super::listener::{Listeners, Listening, Port, SocketFile};
use super::socket::Detached;
use crate::api::Settings;
use crate::api::auth::passwords::Passwords;
use crate::api::auth::tokens::{TokenError, Tokens};
use crate::api::backend::Backend;
use crate::api::grpc::otel::Export;
use crate::api::grpc::{Service, descriptors};
use crate::metrics::Calls;
use crate::panics;

/// A server that serves. Dropped, it stops as if it were killed.
#[derive(Debug)]
pub struct Server {
    addresses: Vec<SocketAddr>,
    /// Whether calls are served.
    open: watch::Sender<bool>,
    stopping: watch::Sender<bool>,
    /// Told how long the connections may take to end.
    grace: watch::Sender<Option<Duration>>,
    threads: Vec<JoinHandle<()>>,
    /// None if nothing is traced.
    export: Option<Export>,
}

/// Why it cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error(
        "the threads that serve clients cannot be started: {0}; see the system's limits on threads and files"
    )]
    Threads(#[from] std::io::Error),
    #[error("the collector of traces cannot be used: {0}; see --distributed-tracing-address")]
    Collector(String),
    #[error(transparent)]
    Tokens(#[from] TokenError),
    #[error("there is no coordinator to serve clients with")]
    NoCoordinator,
}

/// Serves clients on `listeners`, on one thread for each of the coordinators: at once what HTTP tells of the member, as its
/// health, and calls from `Server::open` on.
///
/// # Errors
/// Threads that cannot be started.
pub fn serve<C: Backend>(
    listeners: Listeners,
    coordinators: Vec<Arc<C>>,
    settings: Settings,
) -> Result<Server, ServeError> {
    if coordinators.is_empty() {
        return Err(ServeError::NoCoordinator);
    }
    let (addresses, acceptor) = (listeners.addresses(), listeners.acceptor());
    let (open, is_open) = watch::channel(false);
    let (stopping, is_stopping) = watch::channel(false);
    let (grace, grace_given) = watch::channel(None);
    let settings = Arc::new(settings);
    let large_messages = Arc::new(Semaphore::new(limits::LARGE_MESSAGES_KIB));
    let wide_connections = Arc::new(Semaphore::new(limits::WIDE_CONNECTIONS));
    let threads = coordinators.len();
    let calls =
        Arc::new(Calls::new(descriptors::methods(), threads, settings.grpc.extensive_metrics));
    let tokens = Arc::new(Tokens::new(&settings.auth)?);
    // The other half is for those who have logged in.
    let passwords = Arc::new(Passwords::new(settings.auth.bcrypt_cost, threads / 2));
    let export = settings.grpc.tracing.as_ref().map(Export::start).transpose()?;
    let mut server = Server { addresses, open, stopping, grace, threads: Vec::new(), export };
    let mut queues = Vec::new();
    for (number, coordinator) in coordinators.into_iter().enumerate() {
        let (queue, accepted) = mpsc::channel(limits::ACCEPTED_CONNECTIONS);
        queues.push(queue);
        let service = Arc::new(Service {
            coordinator,
            settings: settings.clone(),
            large_messages: large_messages.clone(),
            wide_connections: wide_connections.clone(),
            own_queries: Semaphore::new(limits::HEAVY_QUERIES),
            open: is_open.clone(),
            stopping: is_stopping.clone(),
            open_calls: AtomicUsize::new(0),
            calls: calls.clone(),
            spans: server.export.as_ref().map(Export::spans),
            tokens: tokens.clone(),
            passwords: passwords.clone(),
            thread: number,
            acceptor: acceptor.clone(),
        });
        let grace = grace_given.clone();
        let runtime = single_threaded_runtime()?;
        let thread =
            std::thread::Builder::new().name(format!("client-{number}")).spawn(move || {
                panics::contain();
                runtime.block_on(panics::lasting(serve_connections(service, accepted, grace)));
                // Not waiting for what blocks, as a backup that is being written: its client is gone.
                runtime.shutdown_background();
            })?;
        server.threads.push(thread);
    }
    let runtime = single_threaded_runtime()?;
    let sockets = {
        let _in_runtime = runtime.enter();
        let sockets = listeners.into_listening().into_iter();
        sockets
            .map(|(port, socket)| Ok((port, Accepting::new(socket)?)))
            .collect::<std::io::Result<Vec<_>>>()?
    };
    let acceptor = std::thread::Builder::new()
        .name("client-accept".to_owned())
        .spawn(move || runtime.block_on(accept_all(sockets, queues, is_stopping)))?;
    server.threads.push(acceptor);
    Ok(server)
}

fn single_threaded_runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().on_thread_start(panics::contain).build()
}

impl Server {
    /// Where it is listened.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Serves calls from now on, also those that clients have waited with.
    pub fn open(&self) {
        self.open.send_replace(true);
    }

    /// Stops: accepts nothing more, tells clients to go elsewhere, and lets calls in work end within `grace`. Then what
    /// is left is cut off. Blocks until all threads have ended.
    pub fn stop(self, grace: Duration) {
        self.grace.send_replace(Some(grace));
        self.stopping.send_replace(true);
        for thread in self.threads {
            // A thread that panicked has said so already.
            let _ = thread.join();
        }
        if let Some(export) = self.export {
            export.stop();
        }
    }
}

/// A connection, and its place among those that there may be.
type Accepted = (Detached, Port, OwnedSemaphorePermit);

/// A socket of the accepting thread's runtime.
enum Accepting {
    Tcp(TcpListener),
    Unix {
        socket: UnixListener,
        /// Removed at the end.
        _file: SocketFile,
    },
}

impl Accepting {
    fn new(socket: Listening) -> std::io::Result<Accepting> {
        Ok(match socket {
            Listening::Tcp(socket) => Accepting::Tcp(TcpListener::from_std(socket)?),
            Listening::Unix(socket, file) => {
                Accepting::Unix { socket: UnixListener::from_std(socket)?, _file: file }
            }
        })
    }

    /// A connection with its options, freed from this thread's runtime. None if it broke at once.
    async fn accept(&self) -> std::io::Result<Option<Detached>> {
        Ok(match self {
            Accepting::Tcp(socket) => prepare(socket.accept().await?.0).ok().map(Detached::Tcp),
            Accepting::Unix { socket, .. } => {
                socket.accept().await?.0.into_std().ok().map(Detached::Unix)
            }
        })
    }
}

/// Accepts on all sockets until the server stops. They are closed with the runtime.
async fn accept_all(
    sockets: Vec<(Port, Accepting)>,
    queues: Vec<mpsc::Sender<Accepted>>,
    mut stopping: watch::Receiver<bool>,
) {
    let queues: Arc<[mpsc::Sender<Accepted>]> = queues.into();
    let turn = Arc::new(AtomicUsize::new(0));
    let places = Arc::new(Semaphore::new(limits::CLIENT_CONNECTIONS));
    for (port, socket) in sockets {
        tokio::spawn(accept((port, socket), queues.clone(), turn.clone(), places.clone()));
    }
    // An error means that the server was dropped: that is a stop as well.
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

async fn accept(
    (port, socket): (Port, Accepting),
    queues: Arc<[mpsc::Sender<Accepted>]>,
    turn: Arc<AtomicUsize>,
    places: Arc<Semaphore>,
) {
    loop {
        let stream = match socket.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                if is_lasting(&error) {
                    tracing::warn!(%error, "accepting a client failed, and is tried again");
                    sleep(limits::ACCEPT_PAUSE).await;
                }
                continue;
            }
        };
        let Ok(place) = places.clone().try_acquire_owned() else {
            tracing::warn!(limit = limits::CLIENT_CONNECTIONS, "too many clients, one was refused");
            continue;
        };
        let Some(stream) = stream else { continue };
        let queue = &queues[turn.fetch_add(1, Ordering::Relaxed) % queues.len()];
        if queue.send((stream, port, place)).await.is_err() {
            return;
        }
    }
}

/// Whether accepting is likely to fail again, as it does without a free file descriptor; the alternative is a client
/// that went away before it was accepted.
fn is_lasting(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    !matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

/// Gives a TCP connection its options, and frees it from this thread's runtime.
fn prepare(stream: TcpStream) -> std::io::Result<std::net::TcpStream> {
    stream.set_nodelay(true)?;
    let keepalive =
        TcpKeepalive::new().with_time(limits::TCP_KEEPALIVE).with_interval(limits::TCP_KEEPALIVE);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    stream.into_std()
}

/// One client thread: serves the connections it is dealt until the server stops.
async fn serve_connections<C: Backend>(
    service: Arc<Service<C>>,
    mut accepted: mpsc::Receiver<Accepted>,
    mut grace: watch::Receiver<Option<Duration>>,
) {
    tokio::spawn(panics::lasting(service.coordinator.clone().run()));
    // Every connection holds a sender: when all of them have ended, nothing can be received any more.
    let (connection_alive, mut connections_ended) = mpsc::channel::<()>(1);
    while let Some((stream, port, place)) = accepted.recv().await {
        let stream = match stream.attach() {
            Ok(stream) => stream,
            Err(error) => {
                tracing::warn!(%error, "a client could not be taken over by its thread");
                continue;
            }
        };
        let (service, alive) = (service.clone(), connection_alive.clone());
        tokio::spawn(async move {
            connection::serve(service, stream, port).await;
            drop((alive, place));
        });
    }
    drop(connection_alive);
    // Accepting has ended, because the server stops or was dropped.
    if let Ok(grace) = grace.wait_for(Option::is_some).await.map(|grace| *grace) {
        let all_ended = connections_ended.recv();
        let _ = tokio::time::timeout(grace.unwrap_or_default(), all_ended).await;
    }
}
