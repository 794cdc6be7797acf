//! The network between members, which tests can cut, delay and throttle: a relay before the peer port of each.
//!
//! A member listens behind its relay and tells its peers the relay's address. Who dials a relay, /proc knows, so this
//! takes no right that a test does not have.
//!
//! A cut says nothing, as a real one does. Connections stay open; what is under way on them arrives when the way is
//! whole again, for TCP sends it until then, even if its sender has long given up; and who dials meanwhile is kept
//! waiting, also if only one way is cut.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::wire::{self, Shape, Wire};
use super::{Cluster, Member, diallers, free_port};

/// From one member to another; both by the peer URLs that they tell.
type Way = (String, String);

/// Where a member listens for its peers, and where it tells them to find it: a relay, or the same.
#[derive(Clone, Copy, Debug)]
pub struct PeerPort {
    pub listened: u16,
    pub advertised: u16,
}

impl PeerPort {
    /// A free one, behind a relay if there are links.
    pub fn free(links: Option<&mut Links>) -> Result<Self> {
        let listened = free_port();
        let advertised = links.map_or(Ok(listened), |links| links.relay(listened))?;
        Ok(Self { listened, advertised })
    }

    /// What peers are told.
    pub fn url(self) -> String {
        format!("http://127.0.0.1:{}", self.advertised)
    }
}

/// All relays of a cluster. They end with this value.
#[derive(Debug, Default)]
pub struct Links {
    wires: Arc<Mutex<Wires>>,
    relays: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Wires {
    known: BTreeMap<Way, Arc<Wire>>,
    /// For ways that have not been used yet, such as those of a new member.
    shape: Shape,
}

impl Wires {
    fn get(&mut self, way: Way) -> Arc<Wire> {
        self.known.entry(way).or_insert_with(|| Arc::new(Wire::new(self.shape))).clone()
    }
}

fn lock(wires: &Mutex<Wires>) -> MutexGuard<'_, Wires> {
    wires.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Links {
    /// Starts a relay to the member that listens for its peers on `port`. Gives the relay's own port.
    fn relay(&mut self, port: u16) -> Result<u16> {
        let listener = wire::listen().context("start a relay")?;
        let relay = listener.local_addr()?.port();
        self.relays.spawn(serve(listener, port, self.wires.clone()));
        Ok(relay)
    }
}

impl Cluster {
    /// A member that is to join this cluster, with a name that nobody has had: see `Member::joins`.
    pub fn newcomer(&mut self, name: &str) -> Result<Member> {
        Ok(self.members[0].sibling(name, PeerPort::free(self.links.as_mut())?))
    }

    fn wires(&self) -> Result<MutexGuard<'_, Wires>> {
        let links = self.links.as_ref();
        Ok(lock(&links.context("only what was planned `with_links` can be cut or shaped")?.wires))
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

    /// Cuts the ways to a member, from all others.
    pub fn deafen(&self, at: usize) -> Result<()> {
        self.others(at).try_for_each(|other| self.set_cut(other, at, true))
    }

    /// Cuts the ways from a member, to all others.
    pub fn silence(&self, at: usize) -> Result<()> {
        self.others(at).try_for_each(|other| self.set_cut(at, other, true))
    }

    /// Cuts all ways to and from a member.
    pub fn isolate(&self, at: usize) -> Result<()> {
        self.deafen(at)?;
        self.silence(at)
    }

    /// Makes all ways whole again. They keep their shapes.
    pub fn heal(&self) -> Result<()> {
        self.wires()?.known.values().for_each(|wire| wire.set_cut(false));
        Ok(())
    }

    /// Delays or throttles one direction between two members, open connections included.
    pub fn shape_link(&self, from: usize, to: usize, shape: Shape) -> Result<()> {
        self.wire(from, to)?.set_shape(shape);
        Ok(())
    }

    /// The same for both directions between a member and each of the others.
    pub fn shape_member(&self, at: usize, shape: Shape) -> Result<()> {
        self.others(at).try_for_each(|other| {
            self.shape_link(at, other, shape)?;
            self.shape_link(other, at, shape)
        })
    }

    /// The same for all links, those of members that join later included.
    pub fn shape_all(&self, shape: Shape) -> Result<()> {
        let mut wires = self.wires()?;
        wires.shape = shape;
        wires.known.values().for_each(|wire| wire.set_shape(shape));
        Ok(())
    }
}

async fn serve(listener: TcpListener, port: u16, wires: Arc<Mutex<Wires>>) {
    let mut connections = JoinSet::new();
    // Accepting fails only where the process has no file descriptors left; then no test can go on.
    while let Ok((dialler, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        connections.spawn(connect(dialler, port, wires.clone()));
    }
}

/// Carries one connection, until both sides are done with it.
async fn connect(dialler: TcpStream, port: u16, wires: Arc<Mutex<Wires>>) {
    // A dialler that is not found has gone already.
    let Some((from, to)) = way_of(&dialler, &wires).await else { return };
    let [there, back] = [(from.clone(), to.clone()), (to, from)].map(|way| lock(&wires).get(way));
    // TCP needs both ways to begin, and who has given up by then has never been connected.
    while there.is_cut() || back.is_cut() {
        tokio::join!(there.connected(), back.connected());
    }
    let given_up = dialler.ready(Interest::READABLE | Interest::WRITABLE).await;
    if !given_up.is_ok_and(|ready| ready.is_read_closed()) {
        wire::relay(dialler, &format!("127.0.0.1:{port}"), &there, &back).await;
    }
}

/// Which member has dialled which, by the peer URLs that they tell. None if the connection is to be closed at once.
async fn way_of(connection: &TcpStream, wires: &Mutex<Wires>) -> Option<Way> {
    let accepted = Instant::now();
    let (dialler, relay) = (connection.peer_addr().ok()?, connection.local_addr().ok()?);
    let to = format!("http://{relay}");
    // Peers dial a dead member many times a second. Unless one of its ways is cut, it does not matter which peer.
    let is_cut = |(way, wire): (&Way, &Arc<Wire>)| (way.0 == to || way.1 == to) && wire.is_cut();
    if !diallers::is_running(&to) && !lock(wires).known.iter().any(is_cut) {
        return None;
    }
    let find = move || diallers::find((dialler.port(), relay.port()), accepted);
    Some((tokio::task::spawn_blocking(find).await.ok()??, to))
}
