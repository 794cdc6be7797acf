//! The connections to one member, whichever address it has.
//!
//! Invariants:
//! - A request uses only a connection on which this member has responded, or a tunnel that it has
//!   opened.
//! - After an update of its URLs, the old connections serve until it responds at a new one.
//! - A dial outlives the request that began it, so a later request finds the connection open however
//!   short its own timeout is. A second dial for a purpose begins only if the first is slow.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use instar_config::Url;
use parking_lot::{Mutex, MutexGuard};
use proto::instar::peer as pb;

use super::channel::Channel;
use super::connector::{Dialled, PeerConnector, Route, Target};
use super::error::DialError;
use crate::limits;

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    Append,
    /// Also carries votes and leadership transfers.
    Heartbeat,
    Snapshot,
    /// Proposals forwarded to the leader.
    Forward,
    Request,
}

impl Purpose {
    /// What a follower needs to serve clients.
    const TO_LEADER: [Self; 2] = [Self::Forward, Self::Request];
    /// A ping can queue behind any amount of data there, so heartbeats monitor them (`peer_state`).
    const BULK: [Self; 2] = [Self::Append, Self::Snapshot];

    pub fn ping_timeout(self, round_trip_timeout: Duration) -> Duration {
        match self {
            Self::Append | Self::Snapshot => limits::PEER_PING_TIMEOUT,
            Self::Heartbeat | Self::Request => round_trip_timeout,
            Self::Forward => round_trip_timeout + limits::SLOW_PEER_ALLOWANCE,
        }
    }
}

/// The member's URLs now, and the identity of a request to it.
pub(super) type Callee = (Vec<Url>, pb::Identity);
type Dial = Shared<BoxFuture<'static, Result<Channel, DialError>>>;

pub(super) struct Link {
    connector: Arc<PeerConnector>,
    state: Mutex<State>,
    /// Locked while this member keeps a tunnel open for the other.
    pub offered_tunnel: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct State {
    open: BTreeMap<Purpose, Channel>,
    dials: BTreeMap<Purpose, (Instant, Dial)>,
    /// When the member was last dialled to see whether it has moved.
    move_checked: Option<Instant>,
    tunnel: Option<Channel>,
    last_route: Option<Route>,
    /// When the last failed dial began, and its error.
    failure: Option<(Instant, DialError)>,
    /// Since when the member has led without this one having a connection to it.
    unreached_since: Option<Instant>,
    round_trip: Duration,
}

impl State {
    fn usable(&mut self, purpose: Purpose) -> Option<&Channel> {
        if !self.open.get(&purpose)?.is_usable() {
            // The member may have left its address, which an idle bulk connection does not notice.
            self.open.retain(|it, _| *it != purpose && !Purpose::BULK.contains(it));
        }
        self.open.get(&purpose)
    }

    fn usable_tunnel(&self) -> Option<&Channel> {
        self.tunnel.as_ref().filter(|tunnel| tunnel.is_usable())
    }
}

impl Link {
    pub fn new(connector: Arc<PeerConnector>) -> Self {
        Self { connector, state: Mutex::default(), offered_tunnel: Arc::default() }
    }

    /// The connection for a purpose, if it is open.
    pub fn channel(&self, purpose: Purpose) -> Option<Channel> {
        let mut state = self.state();
        match state.usable(purpose) {
            None if Purpose::TO_LEADER.contains(&purpose) => state.usable_tunnel().cloned(),
            direct => direct.cloned(),
        }
    }

    /// Begins to open the connection for a purpose, or joins the dial in flight.
    pub fn dial(self: &Arc<Self>, purpose: Purpose, callee: Callee) -> Dial {
        let mut state = self.state();
        if let Some((began, dial)) = state.dials.get(&purpose)
            && began.elapsed() < limits::SLOW_PEER_ALLOWANCE
        {
            return dial.clone();
        }
        let (link, began) = (self.clone(), Instant::now());
        let dial = async move {
            let dialled = link.connect(purpose, callee).await;
            let mut state = link.state();
            state.dials.retain(|it, dial| (*it, dial.0) != (purpose, began));
            let channel = dialled?.channel;
            state.open.insert(purpose, channel.clone());
            Ok(channel)
        };
        // The task is cancelled only at shutdown.
        let cancelled = |error| Err(io::Error::other(error).into());
        let dial = tokio::spawn(dial).map(move |it| it.unwrap_or_else(cancelled)).boxed().shared();
        state.dials.insert(purpose, (began, dial.clone()));
        dial
    }

    /// Leaves the connections to URLs that the member no longer has, once it responds at one of `urls`.
    /// A copy of it may still run at the old ones.
    pub fn check_move(self: &Arc<Self>, urls: &[String], callee: impl FnOnce() -> Callee) {
        let is_former = |channel: &Channel| !is_among(channel.url(), urls);
        let mut state = self.state();
        if !state.open.values().any(is_former) {
            return;
        }
        if is_among(state.last_route.as_ref().map(|route| &route.url), urls) {
            for (purpose, channel) in state.open.extract_if(.., |_, it| is_former(it)) {
                // Clients' requests may finish.
                if !Purpose::TO_LEADER.contains(&purpose) {
                    channel.close();
                }
            }
        } else if state
            .move_checked
            .is_none_or(|at| at.elapsed() >= self.connector.round_trip_timeout())
        {
            state.move_checked = Some(Instant::now());
            drop(state);
            drop(self.dial(Purpose::Request, callee()));
        }
    }

    /// Opens a connection that no request shares.
    pub async fn connect(&self, purpose: Purpose, callee: Callee) -> Result<Dialled, DialError> {
        let (urls, identity) = callee;
        let target = Target {
            urls,
            identity: Some(identity),
            last_route: self.state().last_route.clone(),
            ping_timeout: purpose.ping_timeout(self.connector.round_trip_timeout()),
            since: Instant::now(),
        };
        let dialled = self.connector.dial(&target).await;
        let mut state = self.state();
        match &dialled {
            Ok(Dialled { route, round_trip, .. }) => {
                state.last_route = Some(route.clone());
                state.round_trip = *round_trip;
            }
            Err(error) => {
                state.last_route = None;
                state.failure = Some((target.since, error.clone()));
            }
        }
        dialled
    }

    /// Makes the next request use a new connection. TCP may take minutes to recover the old one
    /// after an outage.
    pub fn disconnect(&self, purpose: Purpose) {
        self.state().open.remove(&purpose);
    }

    /// For each heartbeat from this member: opens the connections that clients will need. Returns
    /// whether that has failed, and there is no tunnel either.
    pub fn follow(self: &Arc<Self>, callee: impl Fn() -> Callee) -> bool {
        let mut state = self.state();
        let is_closed = |purpose: &Purpose| state.usable(*purpose).is_none();
        let closed = Vec::from_iter(Purpose::TO_LEADER.into_iter().filter(is_closed));
        if closed.is_empty() {
            state.unreached_since = None;
            return false;
        }
        let since = *state.unreached_since.get_or_insert_with(Instant::now);
        // An earlier dial may have failed because the member was not running yet.
        let failed_at = state.failure.as_ref().map(|it| it.0).filter(|began| *began >= since);
        let needs_tunnel = failed_at.is_some() && state.usable_tunnel().is_none();
        drop(state);
        if failed_at.is_none_or(|at| at.elapsed() >= self.connector.round_trip_timeout()) {
            for purpose in closed {
                drop(self.dial(purpose, callee()));
            }
        }
        needs_tunnel
    }

    /// Returns the error that has made the tunnel necessary.
    pub fn set_tunnel(&self, tunnel: Channel) -> Option<DialError> {
        let mut state = self.state();
        state.tunnel = Some(tunnel);
        state.failure.as_ref().map(|(_, error)| error.clone())
    }

    /// The time that the last small request took.
    pub fn round_trip(&self) -> Duration {
        self.state().round_trip.min(self.connector.round_trip_timeout())
    }

    pub fn set_round_trip(&self, round_trip: Duration) {
        self.state().round_trip = round_trip;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

pub(super) fn is_among(url: Option<&Url>, urls: &[String]) -> bool {
    let Some(url) = url else { return false };
    // Parsing is needed only for another spelling.
    urls.iter().any(|it| it == url.as_str()) || Url::parse_valid(urls).contains(url)
}
