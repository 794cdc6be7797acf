//! Finds links that drop large packets and deliver small ones, as they do with a wrong MTU.
//!
//! An attempt sends messages of growing size, one after the other. Each message's timeout is derived from the
//! time that the previous one took, so a slow link gets more time.
//!
//! Invariants:
//! - Each attempt has a connection of its own, because TCP delivers nothing after a lost packet.
//! - A message counts as lost only if small messages that were sent later have arrived, and if the same
//!   happens in every attempt. Congestion, a frozen peer or random loss is therefore not mistaken for a wrong
//!   MTU.

use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use instar_net::socket;
use proto::instar::peer as pb;
use proto::instar::v1::LargeProbe;
use proto::instar::v1::large_probe::Outcome;
use tokio::time::{sleep, timeout_at};

use super::{PeerError, Peers};
use crate::limits;
use crate::transport::channel::Channel;
use crate::transport::link::Purpose;

/// A lost message must be overtaken by so many small ones, sent one after the other.
const OVERTAKING_PINGS: usize = 2;

/// How one attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    Arrived,
    Lost { arrived_bytes: u32, lost_bytes: u32 },
    Failed,
}

/// Also closes a connection whose data cannot be sent.
struct OwnConnection(Channel);

impl Drop for OwnConnection {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Peers {
    /// Probes the link to each of these peers. Takes up to `limits::LARGE_PROBE_TIME`.
    pub(crate) async fn probe_large(&self, peer_ids: &[u64]) -> Vec<LargeProbe> {
        let deadline = (Instant::now() + limits::LARGE_PROBE_TIME).into();
        let Ok(Ok(_turn)) = timeout_at(deadline, self.large_probes.acquire()).await else {
            return peer_ids.iter().map(|id| result(*id, Outcome::Unfinished)).collect();
        };
        let probes = peer_ids.iter().map(async |id| {
            let probed = timeout_at(deadline, self.probe_link(*id)).await;
            probed.unwrap_or_else(|_| result(*id, Outcome::Unfinished))
        });
        join_all(probes).await
    }

    async fn probe_link(&self, peer_id: u64) -> LargeProbe {
        // This opens the connection, and rules out a peer that is down.
        if self.quick_probe(peer_id).await.is_err() {
            return result(peer_id, Outcome::Unfinished);
        }
        tokio::select! {
            attempts = self.attempts(peer_id) => judge(peer_id, &attempts),
            true = self.loses_handshakes(peer_id) => result(peer_id, Outcome::HandshakeLost),
        }
    }

    /// The padding is random, so that a tunnel or proxy cannot compress it.
    fn padded_request(&self, peer_id: u64, bytes: u32) -> pb::ProbeRequest {
        let mut padding = vec![0; bytes as usize];
        rand::fill(&mut padding[..]);
        pb::ProbeRequest {
            identity: Some(self.identity(peer_id)),
            is_quick: true,
            with_large_probe: false,
            padding: Bytes::from(padding),
        }
    }

    /// Ends with the first attempt that arrives. On a healthy link, that is before the second begins.
    async fn attempts(&self, peer_id: u64) -> Vec<Attempt> {
        let attempts = (0..limits::LARGE_PROBE_ATTEMPTS).map(async |number| {
            sleep(limits::LARGE_PROBE_STAGGER * number).await;
            self.attempt(peer_id).await.unwrap_or(Attempt::Failed)
        });
        let mut running = FuturesUnordered::from_iter(attempts);
        let mut ended = Vec::new();
        while !ended.contains(&Attempt::Arrived)
            && let Some(attempt) = running.next().await
        {
            ended.push(attempt);
        }
        ended
    }

    async fn attempt(&self, peer_id: u64) -> Result<Attempt, PeerError> {
        let callee = self.callee(peer_id, &self.member(peer_id)?);
        let dialled = self.link(peer_id).connect(Purpose::Snapshot, callee).await?;
        let connection = OwnConnection(dialled.channel);
        let mut client = connection.0.clone().peer_client();
        let mut arrived_bytes = 0;
        let mut took = dialled.round_trip;
        for bytes in limits::LARGE_PROBE_BYTES {
            let sent = Instant::now();
            let response = client.probe(self.padded_request(peer_id, bytes));
            let Some(response) = self.unless_overtaken(peer_id, took, response).await? else {
                return Ok(Attempt::Lost { arrived_bytes, lost_bytes: bytes });
            };
            if response?.into_inner().padding_bytes != Some(bytes) {
                return Ok(Attempt::Failed);
            }
            arrived_bytes = bytes;
            took = sent.elapsed();
        }
        Ok(Attempt::Arrived)
    }

    /// Whether TCP connects, and TLS does not. A handshake has large packets too, so no attempt gets
    /// as far as its first message on such a link.
    async fn loses_handshakes(&self, peer_id: u64) -> bool {
        sleep(limits::LARGE_PROBE_STAGGER).await;
        let channel = self.link(peer_id).channel(Purpose::Request);
        let url = channel.as_ref().and_then(Channel::url);
        let Some(url) = url.filter(|url| url.is_secure()) else { return false };
        let is_lost = async |_| {
            let began = Instant::now();
            let addresses = socket::resolve(url).await.ok()?;
            socket::connect(addresses.first()?, None).await.ok()?;
            let handshake = self.connector.connect(url, limits::LARGE_PROBE_TIME);
            let ended = self.unless_overtaken(peer_id, began.elapsed(), handshake).await.ok()?;
            Some(ended.is_none())
        };
        let attempts = join_all((0..limits::LARGE_PROBE_ATTEMPTS).map(is_lost)).await;
        attempts.iter().all(|is_lost| *is_lost == Some(true))
    }

    /// `None` if `exchange` is overdue, and small messages that were sent after that have arrived.
    /// `smaller_took` is the time of the previous, smaller exchange.
    async fn unless_overtaken<T>(
        &self,
        peer_id: u64,
        smaller_took: Duration,
        exchange: impl Future<Output = T>,
    ) -> Result<Option<T>, PeerError> {
        let overtaken = async {
            sleep(limits::LARGE_PROBE_STALL + smaller_took * limits::LARGE_PROBE_GROWTH).await;
            for _ in 0..OVERTAKING_PINGS {
                self.digests(peer_id, &[]).await?;
            }
            Ok(None)
        };
        tokio::select! {
            biased;
            done = pin!(exchange) => Ok(Some(done)),
            overtaken = overtaken => overtaken,
        }
    }
}

fn result(member_id: u64, outcome: Outcome) -> LargeProbe {
    LargeProbe { member_id, outcome: outcome.into(), arrived_bytes: 0, lost_bytes: 0 }
}

fn judge(member_id: u64, attempts: &[Attempt]) -> LargeProbe {
    if attempts.contains(&Attempt::Arrived) {
        let [.., arrived_bytes] = limits::LARGE_PROBE_BYTES;
        return LargeProbe { arrived_bytes, ..result(member_id, Outcome::Arrived) };
    }
    match attempts.first() {
        // The first message fits into a packet of any link.
        Some(first @ &Attempt::Lost { arrived_bytes: arrived_bytes @ 1.., lost_bytes })
            if attempts.iter().all(|attempt| attempt == first) =>
        {
            LargeProbe { arrived_bytes, lost_bytes, ..result(member_id, Outcome::Lost) }
        }
        _ => result(member_id, Outcome::Unfinished),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_blamed_only_if_every_attempt_stops_at_the_same_large_message() {
        let lost = |arrived_bytes, lost_bytes| Attempt::Lost { arrived_bytes, lost_bytes };
        let hole = lost(512, 2_048);
        let expected =
            LargeProbe { arrived_bytes: 512, lost_bytes: 2_048, ..result(2, Outcome::Lost) };
        assert_eq!(judge(2, &[hole; 3]), expected);
        assert_eq!(judge(2, &[hole, hole, Attempt::Arrived]).outcome(), Outcome::Arrived);
        for unclear in [
            [hole, hole, lost(8_192, 32_768)],
            [hole, Attempt::Failed, hole],
            [lost(0, 512); 3],
            [Attempt::Failed; 3],
        ] {
            assert_eq!(judge(2, &unclear), result(2, Outcome::Unfinished), "{unclear:?}");
        }
    }

    #[test]
    fn sizes_grow_as_fast_as_the_timeouts_and_exceed_jumbo_frames() {
        let sizes = limits::LARGE_PROBE_BYTES;
        assert!(sizes.windows(2).all(|it| it[1] == it[0] * limits::LARGE_PROBE_GROWTH));
        assert!(sizes.last() > Some(&(3 * 9_216)));
    }
}
