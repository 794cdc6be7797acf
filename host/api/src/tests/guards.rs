//! Crosses every listener with every route and guard, on members configured by real flags.
//!
//! The expectations are written out here, apart from the server's tables. A new kind of listener or
//! route does not compile, and a new method of Instar's fails, until it has a decision in this file.

use std::ffi::OsString;
use std::net::Ipv4Addr;

use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, HOST};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use instar_config::{Config, Invocation, ListenerKind};
use instar_net::tls::Connector;
use instar_raft::peer_service::serve_routes;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::bad_clients::http2_frame;
use super::*;
use crate::grpc::descriptors;
use crate::http::routes::{Guard, PATHS, Route};
use crate::net::http2::PREFACE;

const LISTED: &str = "https://listed.test:8443";

/// What a listener is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The HTTP endpoints, with or without gRPC.
    Http,
    GrpcOnly,
    Metrics,
    Peer,
}

fn role(kind: ListenerKind, has_http_listener: bool) -> Role {
    match kind {
        ListenerKind::Client if has_http_listener => Role::GrpcOnly,
        ListenerKind::Client | ListenerKind::ClientHttp => Role::Http,
        ListenerKind::Metrics => Role::Metrics,
        ListenerKind::Peer => Role::Peer,
    }
}

/// Whether a public address on this listener keeps a member from accepting uploads by default.
fn exposes_uploads(kind: ListenerKind) -> bool {
    match kind {
        ListenerKind::Client | ListenerKind::ClientHttp => true,
        ListenerKind::Metrics | ListenerKind::Peer => false,
    }
}

/// The listeners that serve a route, its guard, and a valid rest for its prefix.
fn decision(route: Route, has_gateway: bool) -> (&'static [Role], Guard, &'static str) {
    match route {
        Route::Console => (&[Role::Http], Guard::Console, "api/session"),
        Route::GatewayRoot | Route::Gateway if !has_gateway => (&[], Guard::Etcd, "kv/put"),
        Route::GatewayRoot | Route::Gateway => (&[Role::Http], Guard::Etcd, "kv/put"),
        Route::ModuleCall | Route::ModuleQuery => (&[Role::Http], Guard::Instar, "counter/add"),
        Route::Vars | Route::Version => (&[Role::Http], Guard::Etcd, ""),
        Route::Metrics | Route::Health | Route::Checks => {
            (&[Role::Http, Role::Metrics], Guard::Etcd, "")
        }
        Route::Grpc => (&[], Guard::NoPages, ""),
        Route::Unknown => (&[], Guard::Etcd, ""),
    }
}

/// Instar's own methods, and whether each always needs `--machine-upgrades` on a public address. The two
/// rollbacks and `Machine/Finalise` need it unless they concern what an upgrade has activated. That depends
/// on the state, so the end-to-end cases `self_upgrade::` check it.
const METHODS: [(&str, bool); 51] = [
    ("Browse/LastDelete", false),
    ("Browse/Level", false),
    ("Browse/Measure", false),
    ("Browse/Search", false),
    ("Cluster/AddReplica", false),
    ("Cluster/ArchiveBase", false),
    ("Cluster/Limits", false),
    ("Cluster/RevisionTimes", false),
    ("Cluster/RoundTrips", false),
    ("Cluster/SetLimits", false),
    ("Cluster/SkipRevisions", false),
    ("Cluster/Status", false),
    ("Cluster/TransferLeader", false),
    ("Load/Follow", false),
    ("Load/History", false),
    ("Load/Sizes", false),
    ("Load/Top", false),
    ("Machine/Activate", true),
    ("Machine/Finalise", false),
    ("Machine/Get", false),
    ("Machine/List", false),
    // It only checks a component that some member has accepted.
    ("Machine/Prepare", false),
    ("Machine/Put", true),
    // It runs only the active state machine.
    ("Machine/Repair", false),
    ("Machine/Rollback", false),
    ("Machine/Shadow", true),
    // It runs no code.
    ("Module/Acknowledge", false),
    ("Module/Activate", true),
    ("Module/Call", false),
    ("Module/Configure", true),
    ("Module/Disable", true),
    ("Module/Discard", true),
    ("Module/Get", false),
    ("Module/List", false),
    ("Module/Logs", false),
    ("Module/Preview", false),
    ("Module/Put", true),
    ("Module/Query", false),
    ("Module/Release", false),
    ("Module/Remove", true),
    ("Module/Rollback", false),
    ("Module/Rows", false),
    ("Module/Statistics", false),
    ("Plans/Apply", false),
    ("Plans/Check", false),
    ("Plans/Limits", false),
    ("Tenants/Change", false),
    ("Tenants/List", false),
    ("Tokens/SignOut", false),
    ("Upgrade/Finalise", false),
    ("Upgrade/Status", false),
];

/// The origin of a web page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Page {
    Own,
    Listed,
    Foreign,
    /// A sandboxed frame or a local file.
    Opaque,
    /// A foreign name that now resolves to the member.
    Rebound,
}

fn is_allowed(guard: Guard, page: Page, cors: &Cors) -> bool {
    let by_flag = match cors {
        Cors::Any => true,
        Cors::Listed(origins) => page == Page::Listed && !origins.is_empty(),
    };
    match guard {
        Guard::Console => page == Page::Own,
        Guard::Instar | Guard::Etcd => page == Page::Own || by_flag,
        Guard::NoPages => false,
    }
}

struct Member {
    config: Config,
    server: Server,
    listeners: Vec<(Role, SocketAddr)>,
    _directory: TempDir,
}

impl Member {
    /// Listens on a free port for each of `kinds`, on loopback except for the kind `public`.
    fn start(
        kinds: &[ListenerKind],
        scheme: &str,
        public: Option<ListenerKind>,
        flags: &[&str],
    ) -> Member {
        let directory = tempfile::tempdir().unwrap();
        let listen = |kind: &ListenerKind| {
            let host = if public == Some(*kind) { "0.0.0.0" } else { "127.0.0.1" };
            format!("--{}={scheme}://{host}:0", kind.flag())
        };
        let mut arguments: Vec<String> = kinds.iter().map(listen).collect();
        arguments.push(format!("--advertise-client-urls={scheme}://127.0.0.1:2379"));
        arguments.push(format!("--data-dir={}", directory.path().display()));
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let config = Config::from_args_and_environment(arguments.iter().map(OsString::from), []);
        let Ok(Invocation::Serve(config)) = config else { panic!("{arguments:?}: {config:?}") };

        let security = &config.security;
        let clients = Listeners::for_clients(&config).unwrap().secured(&security.clients, "client");
        let peers = Listeners::for_peers(&config).unwrap().secured(&security.peers, "peer");
        let (clients, peers) = (clients.unwrap(), peers.unwrap());
        let addresses = [clients.addresses(), peers.addresses()].concat();
        assert_eq!(addresses.len(), kinds.len());
        let has_http_listener = kinds.contains(&ListenerKind::ClientHttp);
        let listener = |(kind, address): (&ListenerKind, SocketAddr)| {
            (
                role(*kind, has_http_listener),
                SocketAddr::from((Ipv4Addr::LOCALHOST, address.port())),
            )
        };
        let listeners = kinds.iter().zip(addresses).map(listener).collect();

        serve_routes(Default::default(), peers.into_peer_listeners(), drop).unwrap();
        let (http, machine_upgrades) = (config.http.clone(), config.accepts_uploads());
        let settings = Settings { http, machine_upgrades, ..SETTINGS };
        let server = serve_with(clients, vec![Arc::new(Fake::default())], settings).unwrap();
        server.open();
        Member { config: *config, server, listeners, _directory: directory }
    }

    fn address(&self, role: Role) -> SocketAddr {
        self.listeners.iter().find(|(each, _)| *each == role).unwrap().1
    }
}

/// Speaks to one listener as a browser does: HTTP/2 with TLS, and HTTP/1.1 without.
struct Browser {
    address: SocketAddr,
    secure: Option<http2::SendRequest<Full<Bytes>>>,
}

impl Browser {
    async fn connect(member: &Member, address: SocketAddr) -> Browser {
        if !member.config.listen_client_urls[0].is_secure() {
            return Browser { address, secure: None };
        }
        // It accepts self-signed certificates.
        let connector = Connector::new(&member.config.security.peers).unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let stream = TokioIo::new(connector.connect("localhost", stream).await.unwrap());
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        Browser { address, secure: Some(sender) }
    }

    /// `method` may also be `WEBSOCKET`. Returns `None` if the listener does not serve HTTP.
    async fn send(
        &mut self,
        method: &str,
        path: &str,
        page: Option<Page>,
    ) -> Option<http::Response<Incoming>> {
        let scheme = if self.secure.is_some() { "https" } else { "http" };
        let host = match page {
            Some(Page::Rebound) => format!("rebound.test:{}", self.address.port()),
            _ => self.address.to_string(),
        };
        let mut request = match method {
            "WEBSOCKET" => Request::builder()
                .header("connection", "upgrade")
                .header("upgrade", "websocket")
                .header("sec-websocket-version", "13")
                .header("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA=="),
            // With this content type, a POST needs no preflight.
            _ => Request::builder().method(method).header("content-type", "text/plain"),
        };
        if let Some(page) = page {
            let origin = match page {
                Page::Own | Page::Rebound => format!("{scheme}://{host}"),
                Page::Listed => LISTED.to_owned(),
                Page::Foreign => "https://foreign.test".to_owned(),
                Page::Opaque => "null".to_owned(),
            };
            request = request.header("origin", origin);
        }
        let body = Full::from(if method == "POST" { "{}" } else { "" });
        let Some(sender) = &mut self.secure else {
            let stream = TokioIo::new(TcpStream::connect(self.address).await.unwrap());
            let (mut sender, connection) = http1::handshake(stream).await.unwrap();
            tokio::spawn(connection);
            let request = request.uri(path).header(HOST, host).body(body).unwrap();
            return sender.send_request(request).await.ok();
        };
        let request = request.uri(format!("https://{host}{path}")).body(body).unwrap();
        let response = sender.send_request(request).await.unwrap();
        (response.status() != StatusCode::UNSUPPORTED_MEDIA_TYPE).then_some(response)
    }
}

/// Checks one path on one listener, for a program and for every kind of page.
async fn check_route(
    browser: &mut Browser,
    role: Role,
    route: Route,
    pattern: &str,
    http: &HttpConfig,
) {
    let (roles, guard, rest) = decision(route, http.gateway);
    let (path, is_served) = (pattern.replace('*', rest), roles.contains(&role));
    let (is_secure, cors) = (browser.secure.is_some(), &http.cors);
    let place = format!("{path} on {role:?}, with TLS: {is_secure}, {cors:?}");

    let Some(response) = browser.send("POST", &path, None).await else {
        return assert_eq!(role, Role::GrpcOnly, "{place}");
    };
    assert_ne!(role, Role::GrpcOnly, "{place}");
    assert!(![403, 421].contains(&response.status().as_u16()), "a program, {place}: {response:?}");
    assert_eq!(response.status() != 404, is_served, "a program, {place}: {response:?}");

    let pages = [Page::Own, Page::Listed, Page::Foreign, Page::Opaque, Page::Rebound];
    // TLS stops DNS rebinding before any request.
    for page in pages.into_iter().filter(|page| !is_secure || *page != Page::Rebound) {
        let is_allowed = is_allowed(guard, page, cors);
        for method in &["POST", "WEBSOCKET"][..if is_secure { 1 } else { 2 }] {
            let status = browser.send(method, &path, Some(page)).await.unwrap().status().as_u16();
            let has_arrived = ![403, 404, 421].contains(&status);
            assert_eq!(
                has_arrived,
                is_served && is_allowed,
                "{method} of {page:?}, {place}: {status}"
            );
        }
        if is_served || guard == Guard::NoPages {
            let preflight = browser.send("OPTIONS", &path, Some(page)).await.unwrap();
            let passes = preflight.headers().contains_key(ACCESS_CONTROL_ALLOW_ORIGIN);
            let expected = is_allowed && role == Role::Http;
            // A page needs no preflight for its own origin.
            assert!(passes == expected || page == Page::Own, "preflight of {page:?}, {place}");
        }
    }
}

#[tokio::test]
async fn every_route_on_every_listener_admits_only_its_pages() {
    let others = [("/instar.v1.Machine/Put", Route::Grpc), ("/etcdserverpb.KV/Put", Route::Grpc)];
    let paths = [&PATHS[..], &others, &[("/instar/v1/other", Route::Unknown)]].concat();
    let all = ListenerKind::ALL.to_vec();
    let without_http = all.iter().copied().filter(|it| *it != ListenerKind::ClientHttp).collect();
    let (listed, tls) = (format!("--cors={LISTED}"), ["--auto-tls", "--peer-auto-tls"]);
    for kinds in [all, without_http] {
        for (scheme, security) in [("http", &[][..]), ("https", &tls)] {
            for flags in
                [&[][..], &["--cors=*"], &[listed.as_str()], &["--enable-grpc-gateway=false"]]
            {
                let member = Member::start(&kinds, scheme, None, &[security, flags].concat());
                for (role, address) in &member.listeners {
                    let mut browser = Browser::connect(&member, *address).await;
                    for (pattern, route) in &paths {
                        check_route(&mut browser, *role, *route, pattern, &member.config.http)
                            .await;
                    }
                }
                member.server.stop(Duration::ZERO);
            }
        }
    }
}

/// h2 rejects such an `:authority`, so the checks get a replacement for it.
#[tokio::test]
async fn invalid_authority_is_the_origin_of_no_page() {
    let member =
        Member::start(&ListenerKind::ALL, "https", None, &["--auto-tls", "--peer-auto-tls"]);
    let connector = Connector::new(&member.config.security.peers).unwrap();
    for (path, refusal) in [("/ui/api/diff", "its own pages"), ("/instar/v1/modules/a/b", "--cors")]
    {
        for origin in ["https://a{b}", "https://localhost", "https://"] {
            let mut block = b"\x83\x87\x01\x04a{b}".to_vec();
            for (name, value) in [(":path", path), ("host", "localhost"), ("origin", origin)] {
                block.push(0);
                for text in [name, value] {
                    block.push(text.len() as u8);
                    block.extend_from_slice(text.as_bytes());
                }
            }
            let stream = TcpStream::connect(member.address(Role::Http)).await.unwrap();
            let mut stream = connector.connect("localhost", stream).await.unwrap();
            let sent = [PREFACE, &http2_frame(4, 0, 0, &[]), &http2_frame(1, 5, 1, &block)];
            stream.write_all(&sent.concat()).await.unwrap();
            let mut received = Vec::new();
            while !String::from_utf8_lossy(&received).contains(refusal) {
                let read =
                    tokio::time::timeout(Duration::from_secs(30), stream.read_buf(&mut received));
                assert!(matches!(read.await, Ok(Ok(1..))), "{path} from {origin}: {received:?}");
            }
        }
    }
    member.server.stop(Duration::ZERO);
}

#[test]
fn every_method_of_instar_has_a_decision() {
    let services = descriptors::pool().services().filter(|it| it.package_name() == "instar.v1");
    let methods = services.flat_map(|service| service.methods().collect::<Vec<_>>());
    let mut names: Vec<String> =
        methods.map(|it| format!("{}/{}", it.parent_service().name(), it.name())).collect();
    names.sort_unstable();
    assert_eq!(names, METHODS.map(|(name, _)| name));
}

/// The message of a call that is rejected at once, or else nothing. It does not wait for the body,
/// because some streams never end.
async fn grpc_message(address: SocketAddr, path: &str) -> String {
    let mut sender = connect(address).await.ready().await.unwrap();
    let (response, mut body) = sender.send_request(grpc_request(path), false).unwrap();
    // The server may respond before it has read the request.
    _ = body.send_data(frame(&()), true);
    let message = response.await.unwrap().headers().get("grpc-message").cloned();
    message.map_or_else(String::new, |message| message.to_str().unwrap().to_owned())
}

#[tokio::test]
async fn public_client_listener_stops_uploads_on_every_listener() {
    for public in ListenerKind::ALL.map(Some).into_iter().chain([None]) {
        for is_permitted in [false, true] {
            let flags = ["--console=on", &format!("--machine-upgrades={is_permitted}")];
            let member = Member::start(&ListenerKind::ALL, "http", public, &flags);
            let is_closed = public.is_some_and(exposes_uploads) && !is_permitted;
            let mut browser = Browser::connect(&member, member.address(Role::Http)).await;
            for (name, is_guarded) in METHODS {
                let path = format!("/instar.v1.{name}");
                let grpc = grpc_message(member.address(Role::GrpcOnly), &path).await;
                let console =
                    browser.send("POST", &format!("/ui/api{path}"), Some(Page::Own)).await;
                let console = console.unwrap().into_body().collect().await.unwrap().to_bytes();
                let console = String::from_utf8_lossy(&console);
                let mut responses = vec![&*grpc];
                // The console offers only what its pages call.
                if name.starts_with("Plans/") || name == "Module/Preview" {
                    assert!(console.contains("no such path"), "{console}");
                } else {
                    responses.push(&console);
                }
                for response in responses {
                    let is_rejected = response.contains("--machine-upgrades");
                    assert_eq!(
                        is_rejected,
                        is_guarded && is_closed,
                        "{name}, {public:?}, {flags:?}: {response}"
                    );
                }
            }
            member.server.stop(Duration::ZERO);
        }
    }
}
