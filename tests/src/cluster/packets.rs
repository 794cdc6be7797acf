//! Faults of a cluster on hosts: the switch drops packets, or limits their rate.
//!
//! A drop is silent: no RST and no ICMP error comes back, and ARP still works. Each cluster has its
//! own rules, which last until `Cluster::heal`.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;

use super::Cluster;
use super::hosts::{PEER_PORT, Switch};

/// A selection of packets, for `Cluster::drop_packets`.
#[derive(Clone, Debug)]
pub struct Packets {
    /// A packet must match one of these expressions of nftables.
    alternatives: Vec<String>,
}

impl Packets {
    /// Both directions between each of `these` hosts and each of `those`. The lists may overlap.
    pub fn between(these: &[Ipv4Addr], those: &[Ipv4Addr]) -> Self {
        let mut both = Self::one_way(these, those);
        both.alternatives.extend(Self::one_way(those, these).alternatives);
        // A packet that matched twice would have two chances to be lost.
        both.alternatives.sort();
        both.alternatives.dedup();
        both
    }

    pub fn one_way(from: &[Ipv4Addr], to: &[Ipv4Addr]) -> Self {
        let pairs = from.iter().flat_map(|from| to.iter().map(move |to| (from, to)));
        let matches = pairs.map(|(from, to)| format!("ip saddr {from} ip daddr {to}"));
        Self { alternatives: matches.collect() }
    }

    /// The packets of one connection, as when a firewall has forgotten it. New connections work.
    pub fn of(connection: &Connection, direction: Direction) -> Self {
        let one_way = |from: SocketAddrV4, to: SocketAddrV4| {
            let hosts = format!("ip saddr {} ip daddr {}", from.ip(), to.ip());
            format!("{hosts} tcp sport {} tcp dport {}", from.port(), to.port())
        };
        let forward = one_way(connection.dialer, connection.listener);
        let back = one_way(connection.listener, connection.dialer);
        let alternatives = match direction {
            Direction::Both => vec![forward, back],
            Direction::FromDialer => vec![forward],
            Direction::ToDialer => vec![back],
        };
        Self { alternatives }
    }

    /// Only those from or to this TCP port, such as `PEER_PORT`.
    #[must_use]
    pub fn on_port(self, port: u16) -> Self {
        let from = self.clone().and(&format!("tcp sport {port}"));
        let to = self.and(&format!("tcp sport != {port} tcp dport {port}"));
        Self { alternatives: [from.alternatives, to.alternatives].concat() }
    }

    /// Only those above this size, as on a link with a wrong MTU. A full packet has 1,500 bytes.
    #[must_use]
    pub fn larger_than(self, bytes: u16) -> Self {
        self.and(&format!("ip length > {bytes}"))
    }

    /// Only those that open a connection. The open ones keep working.
    #[must_use]
    pub fn opening(self) -> Self {
        self.and("tcp flags syn")
    }

    /// Only this share of them, at random.
    #[must_use]
    pub fn percent(self, percent: u8) -> Self {
        self.and(&format!("numgen random mod 100 < {percent}"))
    }

    fn and(mut self, condition: &str) -> Self {
        self.alternatives.iter_mut().for_each(|it| *it = format!("{it} {condition}"));
        self
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Both,
    FromDialer,
    ToDialer,
}

/// An established TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    pub dialer: SocketAddrV4,
    pub listener: SocketAddrV4,
    /// What the dialer has sent and received so far.
    pub bytes: u64,
}

impl Connection {
    /// Reads a line of `ss`: two queue lengths, two addresses, and counters unless they are zero.
    fn parse(line: &str) -> Result<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let address = |at: usize| words.get(at).and_then(|word| word.parse().ok());
        let counter = |name: &str| {
            words.iter().find_map(|word| word.strip_prefix(name)?.parse::<u64>().ok()).unwrap_or(0)
        };
        let (dialer, listener) =
            address(2).zip(address(3)).with_context(|| format!("ss printed {line:?}"))?;
        Ok(Self { dialer, listener, bytes: counter("bytes_acked:") + counter("bytes_received:") })
    }
}

/// One cluster's faults at the switch.
#[derive(Debug)]
pub struct Rules {
    switch: Arc<Switch>,
    /// The family and the name of its table in nftables.
    table: String,
    limited: Mutex<Vec<Ipv4Addr>>,
}

impl Rules {
    pub fn new() -> Result<Self> {
        static TABLES: AtomicUsize = AtomicUsize::new(0);
        let table = format!("bridge cluster{}", TABLES.fetch_add(1, Ordering::Relaxed));
        let rules = Self { switch: Switch::current()?, table, limited: Mutex::default() };
        let chain = "chain faults { type filter hook forward priority 0; }";
        rules.nft(&format!("table {} {{\n{chain}\n}}\n", rules.table))?;
        Ok(rules)
    }

    fn nft(&self, script: &str) -> Result<()> {
        self.switch.namespace.run("nft -f -", script).map(drop)
    }

    pub fn clear(&self) -> Result<()> {
        self.nft(&format!("flush chain {} faults\n", self.table))?;
        for host in std::mem::take(&mut *self.limited.lock()) {
            // Unlike a deletion, this also works after the host has lost power and returned.
            let line = format!("tc qdisc replace dev {} root pfifo", Switch::port(host));
            self.switch.namespace.run(&line, "")?;
        }
        Ok(())
    }
}

impl Cluster {
    fn rules(&self) -> Result<&Rules> {
        self.rules.as_ref().context("packet faults require a cluster created `with_hosts`")
    }

    pub fn drop_packets(&self, packets: &Packets) -> Result<()> {
        let rules = self.rules()?;
        let rule = |it| format!("add rule {} faults {it} counter drop\n", rules.table);
        rules.nft(&packets.alternatives.iter().map(rule).collect::<String>())
    }

    /// How many packets the current rules have dropped. It shows that a fault has had an effect.
    pub fn dropped_packets(&self) -> Result<u64> {
        let rules = self.rules()?;
        let listed = rules.switch.namespace.run(&format!("nft list table {}", rules.table), "")?;
        let count = |rest: &str| rest.split(' ').next().unwrap_or_default().parse::<u64>();
        let counts = listed.split("counter packets ").skip(1).map(count);
        counts.sum::<Result<u64, _>>().with_context(|| format!("nft printed {listed:?}"))
    }

    /// Limits what a host receives, also from clients. The switch queues packets for up to `buffer`.
    pub fn limit_rate(&self, host: Ipv4Addr, bits_per_second: u64, buffer: Duration) -> Result<()> {
        let rules = self.rules()?;
        let line = format!(
            "tc qdisc replace dev {} root tbf rate {bits_per_second}bit burst 16kb latency {}ms",
            Switch::port(host),
            buffer.as_millis()
        );
        rules.switch.namespace.run(&line, "")?;
        rules.limited.lock().push(host);
        Ok(())
    }

    /// The connections that the member at `from` has dialled to the peer port of the one at `to`.
    pub fn peer_connections(&self, from: usize, to: usize) -> Result<Vec<Connection>> {
        let listener = SocketAddrV4::new(self.members[to].network_host()?.address, PEER_PORT);
        let line = format!("ss -HOtin state established dst {listener}");
        let listed = self.members[from].network_host()?.namespace()?.run(&line, "")?;
        listed.lines().map(Connection::parse).collect()
    }
}
