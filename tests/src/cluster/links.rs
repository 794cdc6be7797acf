//! A simulated peer network that tests can cut, delay and throttle, using a relay in front of each
//! member's peer port.
//!
//! A member listens behind its relay and advertises the relay's address. The relay identifies the
//! dialling member through /proc, so no privileges are needed.
//!
//! A cut is silent, like a real partition. Connections stay open. Data in flight arrives once the
//! link heals, even if the sender timed out long ago, because TCP keeps retransmitting. New
//! connections hang while either direction is cut.
//!
//! A relay in front of a dead member accepts a connection and then closes it. A relay looks up each new connection in
//! `/proc/net/tcp`. On a busy host with thousands of sockets, that takes longer than the 1 s for which a member waits,
//! and clusters cannot connect.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::hosts::{NetworkHost, PEER_PORT};
use super::packets::Rules;
use super::wire::{self, Shape, Wire};
use super::{Cluster, Member, dialers, free_port};
use crate::condition::{Condition, DOMAIN};
use crate::wait::until;

/// A directed link between two members, identified by their advertised peer URLs.
type Link = (String, String);

/// The peer port that a member listens on, and the one that it advertises: its relay's port, or the
/// same port if it has no relay.
#[derive(Debug)]
pub struct PeerPort {
    pub listened: u16,
    pub advertised: u16,
    /// `None` for a port on loopback.
    pub host: Option<NetworkHost>,
}

impl PeerPort {
    /// Allocates a free port, behind a relay if `links` is given, or on a new host if `rules` is.
    pub fn new(links: Option<&mut Links>, rules: Option<&Rules>) -> Result<Self> {
        if rules.is_some() {
            let host = Some(NetworkHost::new()?);
            return Ok(Self { listened: PEER_PORT, advertised: PEER_PORT, host });
        }
        let listened = free_port();
        let advertised = links.map_or(Ok(listened), |links| links.relay(listened))?;
        Ok(Self { listened, advertised, host: None })
    }

    /// The advertised peer URL.
    pub fn url(&self) -> String {
        if self.host.is_some() { self.listen_url() } else { advertised_url(self.advertised) }
    }

    pub fn listen_url(&self) -> String {
        let address = self.host.as_ref().map_or(Ipv4Addr::LOCALHOST, |host| host.address);
        format!("{}://{address}:{}", scheme(), self.listened)
    }
}

fn scheme() -> &'static str {
    if matches!(Condition::current(), Some(Condition::Distant(_))) { "https" } else { "http" }
}

fn advertised_url(port: u16) -> String {
    if Condition::current().is_some_and(Condition::has_names) {
        format!("http://peer-{port}{DOMAIN}:{port}")
    } else {
        format!("{}://127.0.0.1:{port}", scheme())
    }
}

/// All relays of a cluster. Dropping this stops them.
#[derive(Debug, Default)]
pub struct Links {
    wires: Arc<Mutex<Wires>>,
    relays: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Wires {
    known: BTreeMap<Link, Arc<Wire>>,
    /// The shape of links that have not been used yet, such as those of a new member.
    shape: Shape,
}

impl Wires {
    fn get(&mut self, link: Link) -> Arc<Wire> {
        self.known.entry(link).or_insert_with(|| Arc::new(Wire::new(self.shape))).clone()
    }
}

impl Links {
    /// Starts a relay to the peer port `port`, and returns the relay's port.
    fn relay(&mut self, port: u16) -> Result<u16> {
        let listener = wire::listen().context("start a relay")?;
        let relay = listener.local_addr()?.port();
        self.relays.spawn(serve(listener, advertised_url(relay), port, self.wires.clone()));
        Ok(relay)
    }
}

impl Cluster {
    /// Creates a member that will join this cluster. `name` must never have been used. See
    /// `Member::set_initial_cluster`.
    pub fn new_member(&mut self, name: &str) -> Result<Member> {
        let port = PeerPort::new(self.links.as_mut(), self.rules.as_ref())?;
        self.members[0].sibling(name, port).with_tls(self.tls.as_ref())
    }

    fn wires(&self) -> Result<MutexGuard<'_, Wires>> {
        let links = self.links.as_ref();
        Ok(links.context("network faults require a cluster created `with_links`")?.wires.lock())
    }

    fn wire(&self, from: usize, to: usize) -> Result<Arc<Wire>> {
        Ok(self.wires()?.get((self.members[from].peer_url(), self.members[to].peer_url())))
    }

    fn others(&self, at: usize) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(move |other| *other != at)
    }

    /// Cuts or restores one direction between two members.
    pub fn set_cut(&self, from: usize, to: usize, is_cut: bool) -> Result<()> {
        self.wire(from, to)?.set_cut(is_cut);
        Ok(())
    }

    /// Cuts one direction between two members once it has carried so many more bytes. The returned future waits
    /// for the cut. A test must await it before it restores the link, or the cut could come afterwards.
    pub fn cut_after(
        &self,
        from: usize,
        to: usize,
        bytes: u64,
    ) -> Result<impl Future<Output = Result<()>> + use<>> {
        let wire = self.wire(from, to)?;
        wire.cut_after(bytes);
        Ok(async move { until("the link is cut", async || Ok(wire.is_cut())).await })
    }

    /// Closes the connections between two members. They can open new ones.
    pub fn reset_link(&self, from: usize, to: usize) -> Result<()> {
        self.wire(from, to)?.reset();
        Ok(())
    }

    /// The bytes that one member has received from another, on all connections so far.
    pub fn carried_bytes(&self, from: usize, to: usize) -> Result<u64> {
        Ok(self.wire(from, to)?.carried_bytes())
    }

    /// Cuts the links from all other members to this one.
    pub fn block_inbound(&self, at: usize) -> Result<()> {
        self.others(at).try_for_each(|other| self.set_cut(other, at, true))
    }

    /// Cuts the links from this member to all others.
    pub fn block_outbound(&self, at: usize) -> Result<()> {
        self.others(at).try_for_each(|other| self.set_cut(at, other, true))
    }

    /// Cuts all links to and from a member.
    pub fn isolate(&self, at: usize) -> Result<()> {
        self.block_inbound(at)?;
        self.block_outbound(at)
    }

    /// Restores all cut links. Their shapes are unchanged. On hosts, ends all packet faults.
    pub fn heal(&self) -> Result<()> {
        if let Some(rules) = &self.rules {
            return rules.clear();
        }
        self.wires()?.known.values().for_each(|wire| wire.set_cut(false));
        Ok(())
    }

    /// Delays or throttles one direction between two members, including open connections.
    pub fn shape_link(&self, from: usize, to: usize, shape: Shape) -> Result<()> {
        self.wire(from, to)?.set_shape(shape);
        Ok(())
    }

    /// Shapes both directions between a member and each of its peers.
    pub fn shape_member(&self, at: usize, shape: Shape) -> Result<()> {
        self.others(at).try_for_each(|other| {
            self.shape_link(at, other, shape)?;
            self.shape_link(other, at, shape)
        })
    }

    /// Shapes the links between members of different zones. `zones` has one for each member.
    pub fn shape_between(&self, zones: &[&str], shape: Shape) -> Result<()> {
        let pairs = (0..zones.len()).flat_map(|from| (0..zones.len()).map(move |to| (from, to)));
        let mut distant = pairs.filter(|(from, to)| zones[*from] != zones[*to]);
        distant.try_for_each(|(from, to)| self.shape_link(from, to, shape))
    }

    /// Shapes all links, including those of members that join later.
    pub fn shape_all(&self, shape: Shape) -> Result<()> {
        let mut wires = self.wires()?;
        wires.shape = shape;
        wires.known.values().for_each(|wire| wire.set_shape(shape));
        Ok(())
    }
}

async fn serve(listener: TcpListener, url: String, port: u16, wires: Arc<Mutex<Wires>>) {
    let mut connections = JoinSet::new();
    // `accept` fails only if the process is out of file descriptors, and then no test can continue.
    while let Ok((dialer, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        connections.spawn(connect(dialer, url.clone(), port, wires.clone()));
    }
}

/// Relays one connection until both sides have closed it.
async fn connect(dialer: TcpStream, url: String, port: u16, wires: Arc<Mutex<Wires>>) {
    // If the dialer cannot be identified, it has already disconnected.
    let Some((from, to)) = link_of(&dialer, url, &wires).await else { return };
    let [forward, back] =
        [(from.clone(), to.clone()), (to, from)].map(|link| wires.lock().get(link));
    // The TCP handshake needs both directions. A dialer that gives up before then must never reach
    // the server.
    while forward.is_cut() || back.is_cut() {
        tokio::join!(forward.connected(), back.connected());
    }
    let given_up = dialer.ready(Interest::READABLE | Interest::WRITABLE).await;
    if !given_up.is_ok_and(|ready| ready.is_read_closed()) {
        wire::relay(dialer, &format!("127.0.0.1:{port}"), &forward, &back).await;
    }
}

/// The link that a connection belongs to, or `None` if the connection should be closed immediately.
async fn link_of(connection: &TcpStream, to: String, wires: &Mutex<Wires>) -> Option<Link> {
    let accepted = Instant::now();
    let (dialer, relay) = (connection.peer_addr().ok()?, connection.local_addr().ok()?);
    // Peers dial a dead member many times per second. Skip identifying the peer unless one of that
    // member's links is cut.
    let is_cut =
        |(link, wire): (&Link, &Arc<Wire>)| (link.0 == to || link.1 == to) && wire.is_cut();
    if !dialers::is_running(&to) && !wires.lock().known.iter().any(is_cut) {
        return None;
    }
    let find = move || dialers::find((dialer.port(), relay.port()), accepted);
    Some((tokio::task::spawn_blocking(find).await.ok()??, to))
}
