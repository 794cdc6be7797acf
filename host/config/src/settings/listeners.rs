//! The kinds of listener, and the one place that decides whether a member is loopback only.
//!
//! Every flag that opens a socket has a [`ListenerKind`], and the server binds only those.

use super::{Config, Url};

/// The flag that configured a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    Client,
    ClientHttp,
    Metrics,
    Peer,
}

impl ListenerKind {
    pub const ALL: [Self; 4] = [Self::Client, Self::ClientHttp, Self::Metrics, Self::Peer];

    /// The flag's name, without dashes in front.
    pub fn flag(self) -> &'static str {
        match self {
            Self::Client => "listen-client-urls",
            Self::ClientHttp => "listen-client-http-urls",
            Self::Metrics => "listen-metrics-urls",
            Self::Peer => "listen-peer-urls",
        }
    }

    /// Whether it can carry the client calls that `--machine-upgrades` guards.
    fn carries_uploads(self) -> bool {
        match self {
            // The console uploads over HTTP.
            Self::Client | Self::ClientHttp => true,
            Self::Metrics => false,
            // A peer can propose any entry, whatever that flag says. Peer certificates guard it.
            Self::Peer => false,
        }
    }
}

impl Config {
    pub fn listen_urls(&self, kind: ListenerKind) -> &[Url] {
        match kind {
            ListenerKind::Client => &self.listen_client_urls,
            ListenerKind::ClientHttp => &self.http.listen_http_urls,
            ListenerKind::Metrics => &self.http.listen_metrics_urls,
            ListenerKind::Peer => &self.listen_peer_urls,
        }
    }

    /// Whether only clients on this host can call the API.
    pub fn is_loopback_only(&self) -> bool {
        let kinds = ListenerKind::ALL.into_iter().filter(|kind| kind.carries_uploads());
        kinds.flat_map(|kind| self.listen_urls(kind)).all(Url::is_loopback)
    }

    /// Whether clients may change state machines and modules through this member.
    pub fn accepts_uploads(&self) -> bool {
        self.machine_upgrades || self.is_loopback_only()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::flags;

    #[test]
    fn every_listen_flag_has_a_kind() {
        let names = flags::all().map(|flag| flag.name);
        let mut listening: Vec<&str> = names.filter(|name| name.contains("listen")).collect();
        let mut known = ListenerKind::ALL.map(ListenerKind::flag);
        listening.sort_unstable();
        known.sort_unstable();
        assert_eq!(listening, known);
    }
}
