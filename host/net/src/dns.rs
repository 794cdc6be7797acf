//! A minimal blocking DNS client for SRV and PTR lookups, which the standard library lacks.
//!
//! It queries the servers in `/etc/resolv.conf` directly. A full resolver's caches, pools and
//! runtime would not pay off: a process makes two SRV lookups at startup, and a few reverse lookups
//! for peers with wildcard certificates.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, TYPE};

const CONFIGURATION: &str = "/etc/resolv.conf";
/// Consulted first for reverse lookups.
const HOSTS: &str = "/etc/hosts";
const PORT: u16 = 53;
/// The system resolver's default timeout and number of attempts.
const TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPTS: usize = 2;
/// The size limit of a UDP response without EDNS. A truncated response is retried over TCP.
pub const DATAGRAM_BYTES_MAX: usize = 512;

/// A failed lookup, worded as by Go's resolver.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    #[error("lookup {name} on {server}: no such host")]
    NoSuchHost { name: String, server: SocketAddr },
    #[error("lookup {name} on {server}: {}", reason(.error))]
    Io { name: String, server: SocketAddr, error: io::Error },
    #[error("no DNS server is configured")]
    NoServers,
}

/// The target of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvTarget {
    /// Without a trailing dot.
    pub host: String,
    pub port: u16,
}

#[derive(Debug)]
pub struct Resolver {
    pub servers: Vec<SocketAddr>,
    /// The search domains.
    pub suffixes: Vec<String>,
}

impl Resolver {
    /// Reads this host's resolver configuration.
    pub fn from_system() -> Self {
        Self::read(&std::fs::read_to_string(CONFIGURATION).unwrap_or_default())
    }

    pub fn read(configuration: &str) -> Self {
        let (mut servers, mut suffixes) = (Vec::new(), Vec::new());
        for line in configuration.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    let addresses = words.filter_map(|word| word.parse::<IpAddr>().ok());
                    servers.extend(addresses.map(|address| SocketAddr::new(address, PORT)));
                }
                Some("search" | "domain") => suffixes = words.map(str::to_owned).collect(),
                _ => {}
            }
        }
        if servers.is_empty() {
            servers.push(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), PORT));
        }
        Self { servers, suffixes }
    }

    /// Looks up SRV records, ordered by priority and weight. The result is never empty.
    ///
    /// # Errors
    /// The error of the last name that was tried.
    pub fn targets(&self, name: &str) -> Result<Vec<SrvTarget>, LookupError> {
        let mut targets = self.lookup_srv(name);
        let is_relative = !name.ends_with('.');
        for suffix in &self.suffixes {
            if is_relative && targets.is_err() {
                targets = self.lookup_srv(&format!("{name}.{suffix}"));
            }
        }
        targets
    }

    fn lookup_srv(&self, name: &str) -> Result<Vec<SrvTarget>, LookupError> {
        let mut found = self.records(name, TYPE::SRV, |record| match record {
            RData::SRV(record) => {
                let host = record.target.to_string();
                Some((record.priority, u16::MAX - record.weight, host, record.port))
            }
            _ => None,
        })?;
        found.sort();
        Ok(found.into_iter().map(|(_, _, host, port)| SrvTarget { host, port }).collect())
    }

    /// Looks up records of one type, and maps them with `read`. The result is never empty.
    fn records<T>(
        &self,
        name: &str,
        kind: TYPE,
        read: fn(&RData<'_>) -> Option<T>,
    ) -> Result<Vec<T>, LookupError> {
        let mut last = LookupError::NoServers;
        for &server in self.servers.iter().cycle().take(self.servers.len() * ATTEMPTS) {
            match exchange(server, name, kind, read) {
                Ok(found) if found.is_empty() => {
                    return Err(LookupError::NoSuchHost { name: name.to_owned(), server });
                }
                Ok(found) => return Ok(found),
                Err(error) => last = LookupError::Io { name: name.to_owned(), server, error },
            }
        }
        Err(last)
    }
}

/// The host names of an address, without trailing dots. Empty if the lookup fails.
pub fn names(address: IpAddr) -> Vec<String> {
    let hosts = std::fs::read_to_string(HOSTS).unwrap_or_default();
    let known = names_in(&hosts, address);
    if !known.is_empty() {
        return known;
    }
    let found =
        Resolver::from_system().records(&reversed(address), TYPE::PTR, |record| match record {
            RData::PTR(name) => Some(name.0.to_string()),
            _ => None,
        });
    found.unwrap_or_default()
}

fn names_in(hosts: &str, address: IpAddr) -> Vec<String> {
    let lines = hosts.lines().map(|line| line.split('#').next().unwrap_or_default());
    let of_address = lines.filter_map(|line| {
        let mut words = line.split_whitespace();
        let matches = words.next()?.parse() == Ok(address);
        matches.then_some(words)
    });
    of_address.flatten().map(str::to_owned).collect()
}

/// The name of an address's PTR record.
fn reversed(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(address) => {
            let digits = format!("{:032x}", address.to_bits());
            let digits: Vec<String> = digits.chars().rev().map(String::from).collect();
            format!("{}.ip6.arpa", digits.join("."))
        }
    }
}

/// Formats an I/O error as Go does: in lower case, without the error number. The "unreachable"
/// texts are fixed because musl words them differently.
pub fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    match (error.kind(), text.split_once(" (os error")) {
        (ErrorKind::WouldBlock | ErrorKind::TimedOut, _) => "i/o timeout".to_owned(),
        (ErrorKind::NetworkUnreachable, _) => "network is unreachable".to_owned(),
        (ErrorKind::HostUnreachable, _) => "no route to host".to_owned(),
        (_, Some((system, _))) => system.to_lowercase(),
        (_, None) => text,
    }
}

fn exchange<T>(
    server: SocketAddr,
    name: &str,
    kind: TYPE,
    read: fn(&RData<'_>) -> Option<T>,
) -> io::Result<Vec<T>> {
    let id = rand::random();
    let question = question(id, name, kind).map_err(io::Error::other)?;
    let response = query_udp(server, &question)?;
    match records(id, &response, read)? {
        Some(found) => Ok(found),
        None => Ok(records(id, &query_tcp(server, &question)?, read)?.unwrap_or_default()),
    }
}

fn question(id: u16, name: &str, kind: TYPE) -> Result<Vec<u8>, simple_dns::SimpleDnsError> {
    let mut packet = Packet::new_query(id);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(name.trim_end_matches('.'))?;
    packet.questions.push(Question::new(name, kind.into(), CLASS::IN.into(), false));
    packet.build_bytes_vec()
}

/// Extracts the records of a response. Returns `None` if it is truncated.
fn records<T>(
    id: u16,
    response: &[u8],
    read: fn(&RData<'_>) -> Option<T>,
) -> io::Result<Option<Vec<T>>> {
    let packet = Packet::parse(response).map_err(io::Error::other)?;
    if packet.id() != id {
        return Err(io::Error::other("the response has the wrong ID"));
    }
    if packet.has_flags(PacketFlag::TRUNCATION) {
        return Ok(None);
    }
    Ok(Some(packet.answers.iter().filter_map(|record| read(&record.rdata)).collect()))
}

fn query_udp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let any = if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any)?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(question)?;
    let mut response = vec![0; DATAGRAM_BYTES_MAX];
    let bytes = socket.recv(&mut response)?;
    response.truncate(bytes);
    Ok(response)
}

/// Queries over TCP, where each packet has a length prefix.
fn query_tcp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let length = u16::try_from(question.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], question].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut response)?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reverse_lookup_parses_hosts_and_builds_ptr_names() {
        let hosts = "127.0.0.1 localhost # 127.0.0.1 not\n::1 localhost ip6\n10.0.0.1\ta.test a\n10.0.0.1 b\n";
        let names = |address: &str| names_in(hosts, address.parse().expect("an address"));
        assert_eq!(names("10.0.0.1"), ["a.test", "a", "b"]);
        assert_eq!(names("::1"), ["localhost", "ip6"]);
        assert_eq!(names("127.0.0.1"), ["localhost"]);
        assert!(names("10.0.0.2").is_empty());
        let reversed = |address: &str| reversed(address.parse().expect("an address"));
        assert_eq!(reversed("10.0.2.1"), "1.2.0.10.in-addr.arpa");
        assert!(reversed("2001:db8::1").starts_with("1.0.0.0."));
        assert!(reversed("2001:db8::1").ends_with(".8.b.d.0.1.0.0.2.ip6.arpa"));
    }
}
