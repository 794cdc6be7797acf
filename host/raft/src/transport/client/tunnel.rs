//! Lets a follower reach a leader that it cannot dial, as after a change of the leader's URL.
//!
//! The follower asks for a tunnel in its heartbeat responses. The leader then opens a gRPC stream to the
//! follower. The stream carries the bytes of an ordinary peer connection, on which the follower is the
//! client.
//!
//! Invariants:
//! - A tunnel carries only a follower's requests, never entries or votes. Entries and votes go only to a
//!   member's own address, so that a process with a copy of the member's data directory cannot acknowledge
//!   them in its place.
//! - If the leader's peer port requires client certificates, the follower's server certificate takes their
//!   place: it must have a trusted issuer and an allowed name. No tunnel is opened if a certificate
//!   revocation list (CRL) is configured.
//!
//! A tunnel has no TLS handshake of its own, so the outer connection decides who is authenticated:
//!
//! - Without peer TLS, and with `--peer-auto-tls`, neither side checks a certificate.
//! - With certificates, the leader checks the follower's *server* certificate: its CA, the URL's host (except with
//!   `--peer-cert-allowed-uri`), and any `--peer-cert-allowed-*` list. Without a CA file, the leader trusts the
//!   system's CAs.
//! - With `--peer-trusted-ca-file` or `--peer-client-cert-auth`, the follower also checks the leader's client
//!   certificate, as on any peer connection. The leader then opens a tunnel only to an `https://` or `unixs://` URL.
//!
//! With or without TLS, a member accepts a tunnel from any caller that names this cluster and one of its current
//! members. Requests in the tunnel get the same checks of cluster and member IDs as on a direct connection.

use std::sync::Arc;

use futures_util::{Stream, StreamExt, stream};
use instar_config::logging;
use instar_env::RarePath;
use proto::instar::peer::TunnelData;
use tokio::io::{AsyncWriteExt, DuplexStream, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio_util::io::ReaderStream;
use tonic::{Status, Streaming};

use super::{PeerError, Peers};
use crate::limits;
use crate::transport::channel::Channel;
use crate::transport::link::Purpose;

const ADVICE: &str = "check that the leader can be reached at its peer URLs, and run `instarctl \
    member update` if it has moved";

/// The leader's ends of its tunnels, for its peer service.
pub type TunnelEnds = mpsc::Sender<DuplexStream>;

/// Returns one end of an in-memory connection, the stream of messages that carries what is written to that
/// end, and the writer through which received bytes reach that end.
fn pipe() -> (DuplexStream, impl Stream<Item = TunnelData>, WriteHalf<DuplexStream>) {
    let (end, inner) = tokio::io::duplex(limits::TUNNEL_BUFFER_BYTES);
    let (written, input) = tokio::io::split(inner);
    let chunks = ReaderStream::with_capacity(written, limits::TUNNEL_BUFFER_BYTES);
    // Reading from memory cannot fail.
    let messages = chunks.map(|data| TunnelData { identity: None, data: data.unwrap_or_default() });
    (end, messages, input)
}

/// The inner connection reports a failure to its calls once it is closed.
async fn deliver(mut messages: Streaming<TunnelData>, mut input: WriteHalf<DuplexStream>) {
    while let Some(Ok(message)) = messages.next().await
        && input.write_all(&message.data).await.is_ok()
    {}
    drop(input.shutdown().await);
}

impl Peers {
    /// On the leader: opens a tunnel for a follower, unless there is one.
    pub(super) fn offer_tunnel(self: &Arc<Self>, follower_id: u64, ends: &TunnelEnds) {
        let offered = self.link(follower_id).offered_tunnel.clone();
        let Ok(only_one) = offered.try_lock_owned() else { return };
        let (peers, ends) = (self.clone(), ends.clone());
        tokio::spawn(async move {
            if let Err(error) = peers.serve_tunnel(follower_id, ends).await {
                logging::debug!(%error, "cannot open a tunnel for a follower");
            }
            tokio::time::sleep(peers.election_timeout).await;
            drop(only_one);
        });
    }

    async fn serve_tunnel(&self, follower_id: u64, ends: TunnelEnds) -> Result<(), PeerError> {
        let callee = self.callee(follower_id, &self.member(follower_id)?);
        let dialled = self.link(follower_id).connect(Purpose::Forward, callee).await?;
        let follower = format!("{follower_id:x}");
        if !self.connector.trusts_as_caller(&dialled.route.url) {
            tracing::warn!(
                follower,
                "a follower cannot connect to this leader, and gets no tunnel because its certificate cannot be checked; {ADVICE}"
            );
            tokio::time::sleep(limits::TUNNEL_REFUSAL_PAUSE).await;
            return Ok(());
        }
        let (end, messages, input) = pipe();
        let first = TunnelData { identity: Some(self.identity(follower_id)), ..Default::default() };
        let messages = stream::iter([first]).chain(messages);
        let received = dialled.channel.peer_client().tunnel(messages).await?.into_inner();
        RarePath::TunnelOpened.reached();
        tracing::warn!(
            follower,
            "a follower cannot connect to this leader, and uses a tunnel; {ADVICE}"
        );
        // The peer service ends only at shutdown.
        if ends.send(end).await.is_ok() {
            deliver(received, input).await;
        }
        Ok(())
    }

    /// On the follower: takes the leader's messages after the first, and returns its own.
    pub(crate) async fn accept_tunnel(
        &self,
        leader_id: u64,
        received: Streaming<TunnelData>,
    ) -> Result<impl Stream<Item = TunnelData> + use<>, Status> {
        let (end, messages, input) = pipe();
        tokio::spawn(deliver(received, input));
        let ping_timeout = Purpose::Forward.ping_timeout(self.round_trip_timeout());
        let (_, is_starting) = watch::channel(());
        let tunnel = Channel::new(end, None, ping_timeout, is_starting).await;
        let tunnel = tunnel.map_err(|error| Status::from_error(error.into()))?;
        let error = self.link(leader_id).set_tunnel(tunnel).map(|error| error.to_string());
        let leader = format!("{leader_id:x}");
        tracing::warn!(
            leader,
            error,
            "cannot connect to the leader; using its tunnel, which runs over a connection that the \
             leader has opened; {ADVICE}"
        );
        Ok(messages)
    }
}
