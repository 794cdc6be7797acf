//! The connections that have no known user yet, by their IP address.
//!
//! If there are too many, the oldest are closed; a new connection is never refused. A client that logs in promptly
//! therefore succeeds, even if another client at the same address leaks connections.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use instar_metrics::metrics;

use super::connection::{ClientConnection, Phase};
use crate::limits;

#[derive(Default)]
pub(super) struct Unidentified {
    by_address: BTreeMap<Option<IpAddr>, BTreeMap<u64, Arc<ClientConnection>>>,
    pub(super) count: usize,
}

impl Unidentified {
    pub(super) fn insert(&mut self, connection: &Arc<ClientConnection>) {
        let of_address = self.by_address.entry(ip(connection)).or_default();
        of_address.insert(connection.number, connection.clone());
        self.count += 1;
    }

    pub(super) fn remove(&mut self, connection: &ClientConnection) {
        let Some(of_address) = self.by_address.get_mut(&ip(connection)) else { return };
        self.count -= usize::from(of_address.remove(&connection.number).is_some());
        if of_address.is_empty() {
            self.by_address.remove(&ip(connection));
        }
    }

    /// Closes connections until at most `limit` remain. Connections that have had time to log in go
    /// first. Among those, the address with the most connections loses its oldest.
    pub(super) fn limit_all(&mut self, limit: usize) {
        while self.count > limit {
            let oldest =
                self.by_address.values().filter_map(|all| Some((all.len(), all.values().next()?)));
            let first = oldest.max_by_key(|(count, it)| {
                (it.opened.elapsed() >= limits::LOGIN_TIME, *count, Reverse(it.number))
            });
            let Some((_, first)) = first else { return };
            self.close(&first.clone(), Phase::Closed);
        }
    }

    /// Closes the connections that have had time to log in, and exceed the allowance of their address.
    pub(super) fn limit_each_address(&mut self) {
        let mut excess = Vec::new();
        for of_address in self.by_address.values() {
            let mut calls = 0;
            let late =
                of_address.values().rev().filter(|it| it.opened.elapsed() >= limits::LOGIN_TIME);
            for (newer, connection) in late.enumerate() {
                let own = connection.calls();
                if newer >= limits::UNIDENTIFIED_CONNECTIONS
                    || calls + own > limits::UNIDENTIFIED_CALLS
                {
                    excess.push(connection.clone());
                } else {
                    calls += own;
                }
            }
        }
        excess.iter().for_each(|connection| self.close(connection, Phase::Closing));
    }

    fn close(&mut self, connection: &ClientConnection, phase: Phase) {
        self.remove(connection);
        connection.advance(phase);
        metrics().scheduler.unidentified_closed.inc();
        tracing::warn!(
            address = ip(connection).map_or_else(|| "unix".to_owned(), |ip| ip.to_string()),
            advice = "stop that client, or give it a user with a role",
            "closed a connection without a known user: there are too many such connections from \
             its address, or on this member"
        );
    }
}

fn ip(connection: &ClientConnection) -> Option<IpAddr> {
    connection.address.map(|address| address.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn address_that_leaks_loses_its_oldest_connections() {
        let mut unidentified = Unidentified::default();
        let connect = |number| {
            let host = if number < 2 { 1 } else { 2 };
            Arc::new(ClientConnection::new(Some(([10, 0, 0, host], 1).into()), number))
        };
        let all = Vec::from_iter((0..1_000).map(connect));
        let closed = || {
            let closed = all.iter().filter(|it| it.closing().now_or_never().is_some());
            Vec::from_iter(closed.map(|it| it.number as usize))
        };
        all.iter().for_each(|connection| unidentified.insert(connection));
        assert!((0..=limits::UNIDENTIFIED_CALLS).all(|_| all[1].begin_call()));
        unidentified.limit_all(990);
        unidentified.limit_each_address();
        assert_eq!(closed(), Vec::from_iter(2..12));
        tokio::time::advance(limits::LOGIN_TIME).await;
        unidentified.limit_each_address();
        let closed = tokio::task::unconstrained(async { closed() }).await;
        assert_eq!(closed, Vec::from_iter(1..1_000 - limits::UNIDENTIFIED_CONNECTIONS));
    }
}
