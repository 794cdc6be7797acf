//! The connections to one peer, across changes of its address.
//!
//! Invariants:
//! - A request uses only a connection on which the peer has responded, or a tunnel that the peer has opened.
//! - After the peer's URLs are updated, the old connections stay in use until the peer responds at a new URL.
//! - A dial outlives the request that began it, so a later request finds the connection open however short
//!   its own timeout is. A second dial for the same [`Purpose`] begins only if the first is slow.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use instar_config::Url;
use parking_lot::Mutex;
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
    /// A ping could queue behind any amount of data on these connections, so heartbeats monitor them instead
    /// (`peer_state`).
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

/// A failed dial.
struct Failure {
    began: Instant,
    error: DialError,
}

/// How this member reaches the other with the connections in `Purpose::TO_LEADER`. Heartbeats from the
/// other member check those connections. A heartbeat that finds them all open leads back to `Direct`.
#[derive(Default)]
enum Reach {
    /// Ends when a heartbeat finds a connection closed.
    #[default]
    Direct,
    /// Ends when a dial fails that began at `since` or later. An earlier dial may have failed because the
    /// member was not running yet.
    Dialling { since: Instant },
    /// Heartbeat responses ask for a tunnel. Ends when a heartbeat finds one.
    Unreachable(Failure),
    /// Ends when a heartbeat finds the tunnel closed.
    Tunnelled(Failure),
}

enum Event {
    /// A heartbeat has found the connections open.
    FoundOpen,
    /// A heartbeat has found a connection closed.
    FoundClosed {
        at: Instant,
        has_tunnel: bool,
    },
    DialFailed(Failure),
}

impl Reach {
    fn advance(&mut self, event: Event) {
        use Event::{DialFailed, FoundClosed, FoundOpen};
        use Reach::{Dialling, Direct, Tunnelled, Unreachable};
        *self = match (std::mem::take(self), event) {
            (_, FoundOpen) => Direct,
            (Direct, FoundClosed { at, .. }) => Dialling { since: at },
            (Dialling { since }, DialFailed(new)) if new.began >= since => Unreachable(new),
            (Unreachable(last), DialFailed(new)) if new.began >= last.began => Unreachable(new),
            (Unreachable(last), FoundClosed { has_tunnel: true, .. }) => Tunnelled(last),
            (Tunnelled(last), DialFailed(new)) if new.began >= last.began => Tunnelled(new),
            (Tunnelled(last), FoundClosed { has_tunnel: false, .. }) => Unreachable(last),
            (unchanged, FoundClosed { .. } | DialFailed(_)) => unchanged,
        };
    }

    fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Direct | Self::Dialling { .. } => None,
            Self::Unreachable(failure) | Self::Tunnelled(failure) => Some(failure),
        }
    }
}

#[derive(Default)]
struct State {
    reach: Reach,
    open: BTreeMap<Purpose, Channel>,
    dials: BTreeMap<Purpose, (Instant, Dial)>,
    /// Outlives `Reach::Tunnelled`, so that requests can use it as soon as a connection closes again.
    tunnel: Option<Channel>,
    /// The next dial tries this route first.
    last_route: Option<Route>,
    /// Limits the dials that check for a move. A member can move in any state of `reach`.
    move_checked: Option<Instant>,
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
        let mut state = self.state.lock();
        match state.usable(purpose) {
            None if Purpose::TO_LEADER.contains(&purpose) => state.usable_tunnel().cloned(),
            direct => direct.cloned(),
        }
    }

    /// Begins to open the connection for a purpose, or joins the dial in flight.
    pub fn dial(self: &Arc<Self>, purpose: Purpose, callee: Callee) -> Dial {
        let mut state = self.state.lock();
        if let Some((began, dial)) = state.dials.get(&purpose)
            && began.elapsed() < limits::SLOW_PEER_ALLOWANCE
        {
            return dial.clone();
        }
        let (link, began) = (self.clone(), Instant::now());
        let dial = async move {
            let dialled = link.connect(purpose, callee).await;
            let mut state = link.state.lock();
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

    /// Drops the connections to the peer's former URLs, once it responds at one of `urls`. A copy of the peer
    /// may still run at the former URLs.
    pub fn check_move(self: &Arc<Self>, urls: &[String], callee: impl FnOnce() -> Callee) {
        let is_former = |channel: &Channel| !is_among(channel.url(), urls);
        let mut state = self.state.lock();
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
            last_route: self.state.lock().last_route.clone(),
            ping_timeout: purpose.ping_timeout(self.connector.round_trip_timeout()),
            since: Instant::now(),
        };
        let dialled = self.connector.dial(&target).await;
        let mut state = self.state.lock();
        match &dialled {
            Ok(Dialled { route, round_trip, .. }) => {
                state.last_route = Some(route.clone());
                state.round_trip = *round_trip;
            }
            Err(error) => {
                state.last_route = None;
                let failure = Failure { began: target.since, error: error.clone() };
                state.reach.advance(Event::DialFailed(failure));
            }
        }
        dialled
    }

    /// Makes the next request use a new connection. TCP may take minutes to recover the old one
    /// after an outage.
    pub fn disconnect(&self, purpose: Purpose) {
        self.state.lock().open.remove(&purpose);
    }

    /// Like `disconnect`, unless `channel` has already been replaced. Returns whether it had not.
    pub fn disconnect_from(&self, purpose: Purpose, channel: &Channel) -> bool {
        let mut state = self.state.lock();
        state.open.extract_if(purpose..=purpose, |_, open| open.is_same(channel)).count() > 0
    }

    /// For each heartbeat from this member: opens the connections that clients will need. Returns
    /// whether that has failed, and there is no tunnel either.
    pub fn follow(self: &Arc<Self>, callee: impl Fn() -> Callee) -> bool {
        let mut state = self.state.lock();
        let is_closed = |purpose: &Purpose| state.usable(*purpose).is_none();
        let closed = Vec::from_iter(Purpose::TO_LEADER.into_iter().filter(is_closed));
        if closed.is_empty() {
            state.reach.advance(Event::FoundOpen);
            return false;
        }
        let has_tunnel = state.usable_tunnel().is_some();
        state.reach.advance(Event::FoundClosed { at: Instant::now(), has_tunnel });
        let needs_tunnel = matches!(state.reach, Reach::Unreachable(_));
        let failed_at = state.reach.failure().map(|failure| failure.began);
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
        let mut state = self.state.lock();
        state.tunnel = Some(tunnel);
        state.reach.failure().map(|failure| failure.error.clone())
    }

    /// The time that the last small request took.
    pub fn round_trip(&self) -> Duration {
        self.state.lock().round_trip.min(self.connector.round_trip_timeout())
    }

    pub fn set_round_trip(&self, round_trip: Duration) {
        self.state.lock().round_trip = round_trip;
    }
}

pub(super) fn is_among(url: Option<&Url>, urls: &[String]) -> bool {
    let Some(url) = url else { return false };
    // Parsing is needed only for another spelling.
    urls.iter().any(|it| it == url.as_str()) || Url::parse_valid(urls).contains(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn closed(at: Instant, has_tunnel: bool) -> Event {
        Event::FoundClosed { at, has_tunnel }
    }

    fn failed(began: Instant) -> Event {
        Event::DialFailed(Failure { began, error: DialError::NoUrl })
    }

    /// The state's name, and the time that it holds.
    fn after(mut reach: Reach, event: Event) -> (&'static str, Option<Instant>) {
        reach.advance(event);
        match reach {
            Reach::Direct => ("direct", None),
            Reach::Dialling { since } => ("dialling", Some(since)),
            Reach::Unreachable(failure) => ("unreachable", Some(failure.began)),
            Reach::Tunnelled(failure) => ("tunnelled", Some(failure.began)),
        }
    }

    #[test]
    fn every_event_in_every_state() {
        let early = Instant::now();
        let (then, late) = (early + SECOND, early + SECOND * 2);
        let failure = || Failure { began: then, error: DialError::NoUrl };
        let from_each = |event: &dyn Fn() -> Event| {
            let states = [
                Reach::Direct,
                Reach::Dialling { since: then },
                Reach::Unreachable(failure()),
                Reach::Tunnelled(failure()),
            ];
            states.map(|reach| after(reach, event()))
        };
        let direct = ("direct", None);
        let dialling = |since| ("dialling", Some(since));
        let unreachable = |began| ("unreachable", Some(began));
        let tunnelled = |began| ("tunnelled", Some(began));

        assert_eq!(from_each(&|| Event::FoundOpen), [direct; 4]);
        assert_eq!(
            from_each(&|| closed(late, false)),
            [dialling(late), dialling(then), unreachable(then), unreachable(then)]
        );
        assert_eq!(
            from_each(&|| closed(late, true)),
            [dialling(late), dialling(then), tunnelled(then), tunnelled(then)]
        );
        assert_eq!(
            from_each(&|| failed(early)),
            [direct, dialling(then), unreachable(then), tunnelled(then)],
            "a dial from before the state changes nothing"
        );
        for began in [then, late] {
            assert_eq!(
                from_each(&|| failed(began)),
                [direct, unreachable(began), unreachable(began), tunnelled(began)]
            );
        }
    }

    #[tokio::test]
    async fn follower_asks_for_a_tunnel_only_after_a_new_dial_has_failed() {
        let connector = PeerConnector::new(&Default::default(), None, SECOND);
        let link = Arc::new(Link::new(Arc::new(connector.expect("no files are needed"))));
        // Without a URL, a dial fails at once.
        let callee = || (Vec::new(), pb::Identity::default());
        assert!(link.dial(Purpose::Request, callee()).await.is_err());
        assert!(!link.follow(callee), "the leader may have started since that dial");
        assert!(link.dial(Purpose::Request, callee()).await.is_err());
        assert!(link.follow(callee));

        let (end, _leader_end) = tokio::io::duplex(limits::TUNNEL_BUFFER_BYTES);
        let (_, is_starting) = tokio::sync::watch::channel(());
        let tunnel = Channel::new(end, None, limits::PEER_PING_TIMEOUT, is_starting).await;
        let error = link.set_tunnel(tunnel.expect("it does not wait for the peer"));
        assert!(matches!(error, Some(DialError::NoUrl)), "{error:?}");
        assert!(!link.follow(callee));
        assert!(link.channel(Purpose::Forward).is_some());
        assert!(link.channel(Purpose::Append).is_none(), "a tunnel carries no entries");
    }
}
