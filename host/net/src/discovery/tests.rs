//! Tests of SRV discovery against a local DNS server, and of the registry's steps.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};

use instar_config::{DnsDiscovery, Invocation};
use proto::etcdserverpb::RangeResponse;
use proto::mvccpb::KeyValue;
use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, ResourceRecord};
use tonic::Status;

use super::registry::{AttemptError, Registration, Step};
use super::*;
use crate::dns::{self, DATAGRAM_BYTES_MAX};

/// An SRV record's priority, port and target.
type Record = (u16, u16, &'static str);

const CLIENTS: (&str, &[Record]) = (
    "_etcd-client-blue._tcp.example.test",
    &[(20, 2379, "node.example.test"), (10, 22379, "node.example.test")],
);
const MEMBERS: (&str, &[Record]) = (
    "_etcd-server._tcp.example.test",
    &[(0, 1, "127.0.0.1"), (1, 2, "127.0.0.1"), (2, 3, "127.0.0.1")],
);

fn answer(question: &[u8], is_truncated: bool) -> Vec<u8> {
    let question = Packet::parse(question).expect("a question");
    let mut packet = Packet::new_reply(question.id());
    let name = question.questions[0].qname.clone();
    if is_truncated {
        packet.set_flags(PacketFlag::TRUNCATION);
    } else if let Some((_, records)) =
        [CLIENTS, MEMBERS].iter().find(|(known, _)| *known == name.to_string())
    {
        for &(priority, port, target) in *records {
            let target = Name::new(target).expect("a name");
            let record = SRV { priority, weight: 0, port, target };
            let record = ResourceRecord::new(name.clone(), CLASS::IN, 60, RData::SRV(record));
            packet.answers.push(record);
        }
    }
    packet.build_bytes_vec().expect("a response")
}

/// Starts a DNS server that truncates every UDP response, forcing TCP. It runs until the process
/// exits.
fn server() -> SocketAddr {
    let tcp = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = tcp.local_addr().expect("its address");
    let udp = UdpSocket::bind(address).expect("the same port");
    std::thread::spawn(move || {
        let mut question = [0; DATAGRAM_BYTES_MAX];
        while let Ok((bytes, from)) = udp.recv_from(&mut question) {
            let cut = answer(&question[..bytes], true);
            udp.send_to(&cut, from).expect("the response is sent");
        }
    });
    std::thread::spawn(move || {
        for stream in tcp.incoming() {
            let mut stream = stream.expect("a connection");
            let mut length = [0; 2];
            stream.read_exact(&mut length).expect("a length");
            let mut question = vec![0; usize::from(u16::from_be_bytes(length))];
            stream.read_exact(&mut question).expect("a question");
            let answer = answer(&question, false);
            let length = u16::try_from(answer.len()).expect("a short response");
            let bytes = [&length.to_be_bytes()[..], &answer].concat();
            stream.write_all(&bytes).expect("the response is sent");
        }
    });
    address
}

#[test]
fn endpoints_are_ordered_by_priority() {
    let server = server();
    let resolver = Resolver { servers: vec![server], suffixes: vec!["test".to_owned()] };
    let endpoints = |domain: &str, name: &str| {
        records::endpoints(&resolver, domain, name).map_err(|error| error.to_string())
    };
    let expected =
        ["http://node.example.test.:22379", "http://node.example.test.:2379"].map(str::to_owned);
    assert_eq!(endpoints("example.test", "blue").as_deref(), Ok(&expected[..]));
    assert_eq!(endpoints("example", "blue").as_deref(), Ok(&expected[..]));
    let missing = endpoints("example.test.", "").expect_err("there are none");
    let lookup =
        |service| format!("lookup _{service}._tcp.example.test. on {server}: no such host");
    let (secure, open) = (lookup("etcd-client-ssl"), lookup("etcd-client"));
    assert_eq!(missing, format!("dns lookup errors: {secure} and {open}"));
}

#[test]
fn network_errors_match_go() {
    let message = |errno: rustix::io::Errno| dns::reason(&errno.into());
    assert_eq!(message(rustix::io::Errno::NETUNREACH), "network is unreachable");
    assert_eq!(message(rustix::io::Errno::HOSTUNREACH), "no route to host");
    assert_eq!(message(rustix::io::Errno::CONNREFUSED), "connection refused");
    assert_eq!(message(rustix::io::Errno::AGAIN), "i/o timeout");
    assert_eq!(dns::reason(&io::Error::other("As it is")), "As it is");
}

#[test]
fn resolv_conf_parses() {
    let resolver =
        Resolver::read("# comment\nnameserver ::1\nsearch a.test b.test\nnameserver 10.0.0.1\n");
    assert_eq!(resolver.servers.len(), 2);
    assert_eq!(resolver.suffixes, ["a.test", "b.test"]);
    assert_eq!(Resolver::read("").servers, ["127.0.0.1:53".parse().expect("an address")]);
}

fn config(flags: &[&str]) -> Config {
    match Config::from_args_and_environment(flags.iter().map(OsString::from), []) {
        Ok(Invocation::Serve(config)) => *config,
        other => panic!("{other:?}"),
    }
}

/// Discovers the cluster for the member with this peer port.
fn member_by_dns(port: u16) -> Result<InitialCluster, DiscoveryError> {
    let config = config(&[
        "--name=0",
        "--discovery-srv=example.test",
        "--initial-cluster-token=t",
        &format!("--initial-advertise-peer-urls=http://localhost:{port}"),
    ]);
    let Some(Discovery::Dns(domain)) = &config.discovery else { panic!("{config:?}") };
    let resolver = Resolver { servers: vec![server()], suffixes: Vec::new() };
    let urls = &config.advertise_peer_urls;
    let found = records::members(&resolver, domain, &config.name, urls)?;
    cluster(&Discovery::Dns(domain.clone()), &config, found)
}

#[test]
fn all_members_find_the_same_cluster_in_dns() {
    let (second, third) = (member_by_dns(2).expect("it"), member_by_dns(3).expect("it"));
    assert_eq!((second.cluster_id, second.members.len()), (third.cluster_id, 3));
    let own_url = |cluster: &InitialCluster| {
        cluster.member("0").map(|own| own.peer_urls[0].to_string()).unwrap_or_default()
    };
    assert_eq!(own_url(&second), "http://127.0.0.1:2");
    assert_eq!(own_url(&third), "http://127.0.0.1:3");
    // The other members are numbered, skipping this member's name.
    assert!(second.member("1").is_some() && second.member("2").is_some());
    let stranger = member_by_dns(4).expect_err("it is no member").to_string();
    assert!(stranger.contains("cannot find local etcd member \"0\" in SRV records"), "{stranger}");
}

#[test]
fn missing_records_are_reported() {
    let resolver = Resolver { servers: vec![server()], suffixes: Vec::new() };
    let domain = DnsDiscovery {
        domain: "example.test".to_owned(),
        service_name: "red".to_owned(),
        cluster_token: String::new(),
    };
    let missing = records::members(&resolver, &domain, "a", &[]).expect_err("there are none");
    let missing = missing.to_string();
    assert!(missing.contains("lookup _etcd-server-red._tcp.example.test on "), "{missing}");
    assert!(missing.contains("no such host"), "{missing}");
}

fn registration() -> (Registration, Config) {
    let config = config(&[
        "--name=own",
        "--discovery-token=t",
        "--discovery-endpoints=http://127.0.0.1:1",
        "--initial-advertise-peer-urls=http://127.0.0.1:9",
    ]);
    (Registration::new("t", &config), config)
}

fn rows(rows: &[(&str, &str)]) -> RangeResponse {
    let row = |(revision, (key, value)): (i64, &(&str, &str))| KeyValue {
        key: (*key).to_owned().into(),
        value: (*value).to_owned().into(),
        create_revision: revision,
        ..Default::default()
    };
    RangeResponse { kvs: (1..).zip(rows).map(row).collect(), ..Default::default() }
}

#[test]
fn member_registers_waits_and_bootstraps() {
    let (registration, config) = registration();
    let key = format!("/_etcd/registry/t/members/{:x}", config.member_id);
    assert_eq!(
        (registration.key.as_str(), registration.entry.as_str()),
        (&*key, "own=http://127.0.0.1:9")
    );
    let own = (key.as_str(), "own=http://127.0.0.1:9");
    let (a, b) = (("m/a", "a=http://a:1"), ("m/b", "b=http://b:1"));
    let step = |found: &[(&str, &str)]| registration.step(2, rows(found)).expect("there is room");
    assert_eq!(step(&[]), Step::Register);
    assert_eq!(step(&[a]), Step::Register);
    assert_eq!(step(&[own]), Step::Wait { found: 1 });
    assert_eq!(step(&[own, ("m/c", "no member")]), Step::Wait { found: 1 });
    assert_eq!(step(&[(key.as_str(), "before=http://127.0.0.1:9")]), Step::Register);
    // A member that registers too late is left out.
    let begun = Step::Bootstrap("a=http://a:1,own=http://127.0.0.1:9".to_owned());
    assert_eq!(step(&[a, own, b]), begun);
    for found in [&[a, b][..], &[a, b, own]] {
        let full = registration.step(2, rows(found)).expect_err("it is full").to_string();
        assert!(full.contains("discovery: cluster is full"), "{full}");
    }
}

#[test]
fn missing_or_invalid_size_is_rejected() {
    let (registration, _) = registration();
    let size = |found: &[(&str, &str)]| registration.size(rows(found)).map_err(|it| it.to_string());
    assert_eq!(size(&[("size", "3")]), Ok(3));
    for bad in ["0", "-1", "x", ""] {
        let rejected = size(&[("size", bad)]).expect_err(bad);
        assert!(rejected.contains("discovery: size key is bad"), "{rejected}");
    }
    let missing = size(&[]).expect_err("there is none");
    let key = "/_etcd/registry/t/_config/size";
    assert!(missing.contains("size key not found") && missing.contains(key), "{missing}");
}

/// Two members with one name would be parsed as one member with two URLs, so every member must
/// reject that cluster.
#[test]
fn duplicate_names_are_rejected() {
    let (registration, _) = registration();
    let own = (registration.key.as_str(), registration.entry.as_str());
    let step =
        |found: &[(&str, &str)]| registration.step(3, rows(found)).map_err(|it| it.to_string());
    let two_urls = ("m/a", "a=http://a:1,a=http://a:2");
    assert!(matches!(step(&[two_urls, own, ("m/b", "b=http://b:1")]), Ok(Step::Bootstrap(_))));
    for (name, other) in [("a", "a=http://b:1"), ("own", "own=http://b:1")] {
        let rejected = step(&[two_urls, own, ("m/b", other)]).expect_err("one name");
        let message = format!("two members of the new cluster are called {name:?}");
        assert!(rejected.contains(&message), "{rejected}");
    }
}

/// etcd expires a token after five idle minutes, which a waiting member can reach. That must not be
/// fatal.
#[test]
fn expired_token_is_retried() {
    let is_fatal = |status| matches!(AttemptError::from(status), AttemptError::Fatal(_));
    assert!(!is_fatal(Status::unauthenticated("etcdserver: invalid auth token")));
    assert!(!is_fatal(Status::invalid_argument("etcdserver: revision of auth store is old")));
    let wrong = "etcdserver: authentication failed, invalid user ID or password";
    assert!(is_fatal(Status::invalid_argument(wrong)));
    assert!(is_fatal(Status::permission_denied("etcdserver: permission denied")));
}
