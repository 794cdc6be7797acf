//! Listening and dialling on the loopback addresses.

use std::future::{pending, ready};
use std::io::ErrorKind;
use std::net::IpAddr;

use futures_util::FutureExt;
use instar_config::Url;

use super::*;

fn has_ipv6() -> bool {
    std::net::TcpListener::bind("[::1]:0").is_ok()
}

/// Connects to the socket through this URL. Returns the client's end and the server's.
async fn pair(socket: &Accepting, url: &str) -> (Stream, Stream) {
    let addresses = resolve(&Url::parse(url).expect("a URL")).await.expect(url);
    let near = first_to_connect(addresses.iter().map(|it| connect(it, None))).await.expect(url);
    (near, socket.accept().await.expect("a connection"))
}

fn wildcard() -> (Accepting, u16) {
    let socket = Listening::wildcard(0, false).expect("a port is free");
    let port = socket.address().expect("an address").port();
    (Accepting::new(socket).expect("it can be registered"), port)
}

#[tokio::test]
async fn wildcard_accepts_both_families_and_reports_plain_addresses() {
    let (socket, port) = wildcard();
    let mut hosts = vec![("127.0.0.1", "127.0.0.1"), ("[::ffff:127.0.0.1]", "127.0.0.1")];
    if has_ipv6() {
        // Interface 1 is the loopback interface.
        hosts.extend([("[::1]", "::1"), ("[::1%251]", "::1")]);
    }
    for (host, seen) in hosts {
        let (_near, far) = pair(&socket, &format!("http://{host}:{port}")).await;
        assert_eq!(remote(&far).map(|remote| remote.ip()), seen.parse::<IpAddr>().ok(), "{host}");
    }
}

#[test]
fn wildcard_falls_back_to_ipv4_unless_the_port_is_in_use() {
    let bind = |error: ErrorKind| {
        listen::on_either_family(7, |address| {
            if address.is_ipv6() { Err(error.into()) } else { Ok(address.to_string()) }
        })
    };
    assert_eq!(bind(ErrorKind::Unsupported).expect("IPv4 works"), "0.0.0.0:7");
    assert_eq!(bind(ErrorKind::AddrNotAvailable).expect("IPv4 works"), "0.0.0.0:7");
    assert_eq!(bind(ErrorKind::AddrInUse).expect_err("it is in use").kind(), ErrorKind::AddrInUse);
}

#[tokio::test]
async fn empty_host_is_this_host_and_both_ends_have_tcp_options() {
    let (socket, port) = wildcard();
    let (near, far) = pair(&socket, &format!("http://:{port}")).await;
    assert!(matches!(far, Stream::Accepted(_)), "{far:?}");
    for end in [near, far] {
        let tcp = end.tcp().expect("a TCP connection");
        assert!(tcp.nodelay().expect("an option"));
        let options = SockRef::from(tcp);
        assert!(options.keepalive().expect("an option"));
        let idle = options.tcp_keepalive_time().expect("an option");
        let interval = options.tcp_keepalive_interval().expect("an option");
        let probes = options.tcp_keepalive_retries().expect("an option");
        assert_eq!((idle + interval * probes).as_secs(), 60, "the time to find an idle dead host");
    }
}

#[tokio::test]
async fn unix_socket_connects_and_has_no_remote_address() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("localhost:2380");
    let socket = Accepting::new(Listening::unix(&path).expect("a socket")).expect("registered");
    let (_near, far) = pair(&socket, &format!("unix://{}", path.display())).await;
    assert_eq!(remote(&far), None);
}

#[tokio::test]
async fn later_address_is_used_if_earlier_ones_fail_or_hang() {
    let failed = |kind: ErrorKind| ready(Err::<u8, _>(io::Error::from(kind))).boxed();
    let attempts = [failed(ErrorKind::ConnectionRefused), pending().boxed(), ready(Ok(3)).boxed()];
    assert_eq!(first_to_connect(attempts).await.expect("the third connects"), 3);
    let attempts = [failed(ErrorKind::ConnectionRefused), failed(ErrorKind::NetworkUnreachable)];
    let errors = first_to_connect(attempts).await.expect_err("none connects");
    let kinds = Vec::from_iter(errors.iter().map(io::Error::kind));
    assert_eq!(kinds, [ErrorKind::ConnectionRefused, ErrorKind::NetworkUnreachable]);
}

#[test]
fn address_families_alternate() {
    let parse = |list: &str| -> Vec<SocketAddr> {
        list.split(' ').map(|address| address.parse().expect("an address")).collect()
    };
    let resolved = parse("[::1]:1 [::1]:2 [::1]:3 127.0.0.1:4");
    assert_eq!(dial::alternate_families(resolved), parse("[::1]:1 127.0.0.1:4 [::1]:2 [::1]:3"));
}
