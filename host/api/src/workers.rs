//! The threads that serve clients: one acceptor, and one worker per backend. Each worker has a
//! single-threaded runtime and keeps its connections until they close.
//!
//! Several single-threaded runtimes use half the CPU time of one multi-threaded runtime. The
//! acceptor assigns connections round-robin. The kernel could do that with SO_REUSEPORT, but a
//! second server could then share the ports.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use instar_console::Console;
use instar_env::Runtime;
use instar_env::thread::{self, JoinHandle};
use instar_env::{memory, panics};
use instar_metrics::Calls;
use instar_net::socket::Accepting;
use instar_node::load::{RequestLogError, RequestLogWriter, Tally};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::access::Access;
use super::auth::tokens::{TokenError, Tokens};
use super::backend::Backend;
use super::bookmarks::Bookmarks;
use super::clients::Clients;
use super::connection;
use super::context::{Load, Service, ThreadRequest};
use super::grpc::descriptors;
use super::grpc::message_budget::MessageBudget;
use super::grpc::otel::{Export, ExportError};
use super::net::connection_limit::ConnectionLimit;
use super::net::listener::{Listeners, Port};
use super::net::socket::Detached;
use super::node_backend::NodeBackend;
use super::renewal_rounds::RenewalRounds;
use super::services::{cluster_status, load};
use super::settings::Settings;
use super::shared_queries::SharedQueries;
use crate::limits;

/// A running server. Dropping it stops it without a grace period.
pub struct Server {
    addresses: Vec<SocketAddr>,
    /// Whether calls are accepted.
    open: watch::Sender<bool>,
    stopping: watch::Sender<bool>,
    /// Announces the grace period for shutdown.
    grace: watch::Sender<Option<Duration>>,
    threads: Vec<JoinHandle<()>>,
    /// `None` if tracing is off.
    export: Option<Export>,
    /// `None` if the request log is off.
    request_log: Option<RequestLogWriter>,
}

/// Why the server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error(
        "failed to start the client threads: {0}; check the system's limits on threads and open \
         files"
    )]
    Threads(#[from] std::io::Error),
    #[error(transparent)]
    Tracing(#[from] ExportError),
    #[error(transparent)]
    Tokens(#[from] TokenError),
    #[error(transparent)]
    RequestLog(#[from] RequestLogError),
    #[error("no backend to serve clients")]
    NoBackend,
}

/// Serves clients on `listeners`, with one thread per backend. HTTP endpoints such as /health work
/// at once; gRPC calls wait for `Server::open`.
///
/// # Errors
/// A thread cannot be started, the request log cannot be opened, or the token or tracing
/// configuration is invalid.
pub fn serve(
    listeners: Listeners,
    backends: Vec<Arc<NodeBackend>>,
    settings: Settings,
) -> Result<Server, ServeError> {
    serve_with(listeners, backends, settings)
}

/// Not public, so that the services are compiled in this crate, in parallel with the one above.
pub(crate) fn serve_with<C: Backend>(
    listeners: Listeners,
    backends: Vec<Arc<C>>,
    settings: Settings,
) -> Result<Server, ServeError> {
    if backends.is_empty() {
        return Err(ServeError::NoBackend);
    }
    let addresses = listeners.addresses();
    let acceptor = listeners.acceptor();
    let (open, is_open) = watch::channel(false);
    let (stopping, is_stopping) = watch::channel(false);
    let (grace, grace_given) = watch::channel(None);
    let settings = Arc::new(settings);
    let large_messages = Arc::new(MessageBudget::new(settings.large_messages_bytes));
    let wide_windows =
        settings.large_messages_bytes.div_ceil(limits::WIDE_CONNECTION_WINDOW_BYTES as usize);
    let wide_connections = Arc::new(Semaphore::new(limits::WIDE_CONNECTIONS.min(wide_windows)));
    let threads = backends.len();
    let calls =
        Arc::new(Calls::new(descriptors::methods(), threads, settings.grpc.extensive_metrics));
    let tokens = Arc::new(Tokens::new(&settings.auth)?);
    let connections = ConnectionLimit::of_process().limit;
    let clients = Arc::new(Clients::new(connections, settings.grpc.names_tenants));
    let (access, live_queries) = (Arc::<Access>::default(), Arc::<SharedQueries>::default());
    let (renewal_rounds, bookmarks) =
        (Arc::<RenewalRounds>::default(), Arc::<Bookmarks>::default());
    let console = start_console(&listeners, &settings);
    let export = settings.grpc.tracing.as_ref().map(Export::start).transpose()?;
    let (to_threads, load_requests): (_, Vec<_>) =
        (0..threads).map(|_| mpsc::channel(limits::LOAD_REQUESTS)).unzip();
    let load = Arc::new(Load { threads: to_threads, ..Load::default() });
    let request_log = settings.grpc.request_log.as_ref().map(|it| load.requests.write_to(it));
    let request_log = request_log.transpose()?;
    let mut server =
        Server { addresses, open, stopping, grace, threads: Vec::new(), export, request_log };
    let mut queues = Vec::new();
    for (number, (backend, load_requests)) in backends.into_iter().zip(load_requests).enumerate() {
        let (queue, accepted) = mpsc::channel(limits::ACCEPTED_CONNECTIONS);
        queues.push(queue);
        let service = Arc::new(Service {
            backend,
            settings: settings.clone(),
            large_messages: large_messages.clone(),
            wide_connections: wide_connections.clone(),
            open: is_open.clone(),
            stopping: is_stopping.clone(),
            open_calls: AtomicUsize::new(0),
            open_renewals: AtomicUsize::new(0),
            renewal_rounds: renewal_rounds.clone(),
            calls: calls.clone(),
            tally: Mutex::new(Tally::new(Instant::now())),
            load: load.clone(),
            spans: server.export.as_ref().map(Export::spans),
            tokens: tokens.clone(),
            access: access.clone(),
            clients: clients.clone(),
            live_queries: live_queries.clone(),
            bookmarks: bookmarks.clone(),
            console: console.clone(),
            thread: number,
            acceptor: acceptor.clone(),
        });
        server.threads.push(start_worker(service, accepted, load_requests, grace_given.clone())?);
    }
    server.threads.push(start_acceptor(listeners, queues, is_stopping)?);
    Ok(server)
}

fn start_worker<C: Backend>(
    service: Arc<Service<C>>,
    accepted: mpsc::Receiver<Accepted>,
    load_requests: mpsc::Receiver<ThreadRequest>,
    grace: watch::Receiver<Option<Duration>>,
) -> std::io::Result<JoinHandle<()>> {
    let runtime = Runtime::with_blocking_threads(panics::contain)?;
    thread::spawn(&format!("client-{}", service.thread), move || {
        panics::contain();
        runtime.block_on(panics::lasting(async {
            load::start(&service, load_requests);
            serve_connections(service, accepted, grace).await;
        }));
        // Do not wait for blocking tasks, such as a backup in progress: their clients are
        // disconnected.
        runtime.shutdown_background();
    })
}

fn start_acceptor(
    listeners: Listeners,
    queues: Vec<mpsc::Sender<Accepted>>,
    stopping: watch::Receiver<bool>,
) -> std::io::Result<JoinHandle<()>> {
    let runtime = Runtime::with_blocking_threads(panics::contain)?;
    let sockets = {
        let _in_runtime = runtime.enter();
        let sockets = listeners.into_listening().into_iter();
        sockets
            .map(|(port, socket)| Ok((port, Accepting::new(socket)?)))
            .collect::<std::io::Result<Vec<_>>>()?
    };
    thread::spawn("client-accept", move || runtime.block_on(accept_all(sockets, queues, stopping)))
}

fn start_console(listeners: &Listeners, settings: &Settings) -> Arc<Console> {
    for url in listeners.console_urls(settings.http.console.mode) {
        tracing::info!(url, "serving the web console");
    }
    Arc::new(Console::new(settings.for_console(), &settings.build.console_files))
}

impl Server {
    /// The TCP addresses that the server listens on.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Starts serving calls, including those that are already waiting.
    pub fn open(&self) {
        self.open.send_replace(true);
    }

    /// Stops accepting, sends GOAWAY to clients and gives calls in flight `grace` to finish. Then
    /// aborts the rest. Blocks until all threads have exited.
    pub fn stop(self, grace: Duration) {
        self.grace.send_replace(Some(grace));
        self.stopping.send_replace(true);
        for thread in self.threads {
            // A panic has already been logged.
            let _ = thread.join();
        }
        if let Some(export) = self.export {
            export.stop();
        }
        if let Some(request_log) = self.request_log {
            request_log.stop();
        }
    }
}

/// A connection, with its permit under the connection limit.
type Accepted = (Detached, Port, OwnedSemaphorePermit);

/// Serves each connection in a task on the current runtime, until that stops. For a server that
/// runs before the member has its state.
pub fn serve_each<F: Future<Output = ()> + Send + 'static>(
    listeners: Listeners,
    serve: impl Fn(Detached, Port) -> F + Send + 'static,
) -> io::Result<()> {
    let sockets = listeners.into_listening().into_iter();
    let sockets = sockets.map(|(port, socket)| Ok((port, Accepting::new(socket)?)));
    let (queue, mut accepted) = mpsc::channel(limits::ACCEPTED_CONNECTIONS);
    let (accepting, stops_accepting) = watch::channel(false);
    tokio::spawn(accept_all(sockets.collect::<io::Result<_>>()?, vec![queue], stops_accepting));
    tokio::spawn(async move {
        // Dropping it would stop the listeners.
        let _accepting = accepting;
        while let Some((stream, port, permit)) = accepted.recv().await {
            let serving = serve(stream, port);
            tokio::spawn(async move {
                serving.await;
                drop(permit);
            });
        }
    });
    Ok(())
}

/// Accepts on all sockets until the server stops. Then they are closed.
async fn accept_all(
    sockets: Vec<(Port, Accepting)>,
    queues: Vec<mpsc::Sender<Accepted>>,
    mut stopping: watch::Receiver<bool>,
) {
    let queues: Arc<[mpsc::Sender<Accepted>]> = queues.into();
    let next_worker = Arc::new(AtomicUsize::new(0));
    let permits = Arc::new(ConnectionLimit::of_process());
    let mut accepting = JoinSet::new();
    for (port, socket) in sockets {
        accepting.spawn(accept(port, socket, queues.clone(), next_worker.clone(), permits.clone()));
    }
    // An error means that the server was dropped, which also stops it.
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

async fn accept(
    port: Port,
    socket: Accepting,
    queues: Arc<[mpsc::Sender<Accepted>]>,
    next_worker: Arc<AtomicUsize>,
    permits: Arc<ConnectionLimit>,
) {
    loop {
        let stream = match socket.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a client connection; retrying");
                sleep(limits::ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let Some(permit) = permits.admit(port.protocols) else { continue };
        // This fails if the client is already gone.
        let Ok(stream) = Detached::new(stream) else { continue };
        let queue = &queues[next_worker.fetch_add(1, Ordering::Relaxed) % queues.len()];
        if queue.send((stream, port, permit)).await.is_err() {
            return;
        }
    }
}

/// A worker thread: serves its connections until the server stops.
async fn serve_connections<C: Backend>(
    service: Arc<Service<C>>,
    mut accepted: mpsc::Receiver<Accepted>,
    mut grace: watch::Receiver<Option<Duration>>,
) {
    tokio::spawn(panics::lasting(service.backend.clone().run()));
    tokio::spawn(panics::lasting(cluster_status::serve_peers(service.clone())));
    if service.thread == 0 {
        tokio::spawn(panics::lasting(end_withdrawn_access(service.clone())));
    }
    tokio::spawn(memory::release_regularly());
    // Every connection holds a sender, so the channel closes when the last one ends.
    let (connection_alive, mut connections_ended) = mpsc::channel::<()>(1);
    while let Some((stream, port, permit)) = accepted.recv().await {
        let stream = match stream.attach() {
            Ok(stream) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to register a client connection with its thread");
                continue;
            }
        };
        let service = service.clone();
        let alive = connection_alive.clone();
        tokio::spawn(async move {
            connection::serve(service, stream, port).await;
            drop((alive, permit));
        });
    }
    drop(connection_alive);
    // The acceptor has exited, because the server is stopping or was dropped.
    if let Ok(grace) = grace.wait_for(Option::is_some).await.map(|grace| *grace) {
        let all_ended = connections_ended.recv();
        let _ = tokio::time::timeout(grace.unwrap_or_default(), all_ended).await;
    }
}

/// Ends the calls and connections that must end although they are idle. Runs until the server stops.
async fn end_withdrawn_access<C: Backend>(service: Arc<Service<C>>) {
    let (backend, mut checked) = (&*service.backend, None);
    loop {
        let before = checked;
        let of_calls = service.access.check_users(backend).await;
        if let Err(error) = of_calls.and(service.clients.check_all(backend, &mut checked).await) {
            // The member is out of service, which is reported elsewhere.
            instar_config::logging::debug!(%error, "cannot check the users of calls and connections");
        }
        if checked != before {
            // A live query also depends on the roles that its module allows.
            backend.waiters().wake_all();
        }
        sleep(limits::CONNECTION_CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// Whatever the socket accepts is ahead of a later watch event.
    #[tokio::test]
    async fn socket_queues_little_for_a_slow_client() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(16 << 10).unwrap();
        let _client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        let accepted = instar_net::socket::Stream::Tcp(listener.accept().await.unwrap().0);
        let Ok(Detached::Tcp(mut socket)) = Detached::new(accepted) else { panic!("not TCP") };
        let queued: usize = std::iter::from_fn(|| socket.write(&[0; 16 << 10]).ok()).sum();
        let limit = limits::UNSENT_SOCKET_BYTES as usize;
        assert!((1..=3 * limit).contains(&queued), "{queued} bytes are queued");
    }
}
