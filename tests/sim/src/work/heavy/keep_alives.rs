//! Many leases that are renewed on one stream, as etcd's clients do. Checks that all survive, and
//! records what `leases::check` needs to check each.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use proto::etcdserverpb as pb;
use tests::check::leases::{LeaseObservation, LeaseRecording, LeaseState};
use tests::client::{Client, within};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::Status;
use tonic::codegen::tokio_stream::wrappers::UnboundedReceiverStream;

use super::{Failure, repeat};
use crate::work::{Actor, REQUEST_TIMEOUT};

/// One after another, their quorum checks would outlast the TTL if a round trip takes 20 ms.
const LEASES: usize = 160;
/// Fewer than the lowest limit on pending proposals.
const GRANTS_AT_ONCE: usize = 20;
const TTL: Duration = Duration::from_secs(3);
/// Enough to outlast the TTL.
const RENEWALS: usize = 4;

pub async fn run(mut actor: Actor) -> Result<Vec<LeaseRecording>> {
    let mut all = Vec::new();
    repeat(&mut actor, "keep-alives on one stream", async |actor| {
        let (client, first, began) = (actor.any_client(), all.len(), actor.now());
        // Where each grant takes an fsync of its own, all of them can take longer than the TTL.
        while all.len() < first + LEASES && actor.now() < began + TTL / 2 {
            all.extend(try_join_all((0..GRANTS_AT_ONCE).map(|_| grant(actor, &client))).await?);
        }
        renew(actor, client, &mut all[first..]).await
    })
    .await?;
    Ok(all)
}

async fn grant(actor: &Actor, client: &Client) -> Result<LeaseRecording, Status> {
    let sent = actor.now();
    let id = within(REQUEST_TIMEOUT, client.grant(0, TTL.as_secs() as i64)).await?.id;
    let granted = LeaseObservation { sent, received: actor.now(), what: LeaseState::Renewed };
    Ok(LeaseRecording { id, ttl: TTL, seen: vec![granted], ..Default::default() })
}

/// Renews all leases at once, every third of their TTL.
async fn renew(
    actor: &Actor,
    mut client: Client,
    leases: &mut [LeaseRecording],
) -> Result<(), Failure> {
    // Bounded in effect: it holds at most one request per lease.
    let (requests, queue) = mpsc::unbounded_channel();
    let send_all = |leases: &[LeaseRecording]| {
        // If the stream has ended, reading it says why.
        let _ =
            leases.iter().try_for_each(|it| requests.send(pb::LeaseKeepAliveRequest { id: it.id }));
        actor.now()
    };
    let mut sent = send_all(leases);
    let opening = client.lease.lease_keep_alive(UnboundedReceiverStream::new(queue));
    let mut responses = within(REQUEST_TIMEOUT, opening).await?.into_inner();
    for renewal in 0..=RENEWALS {
        if renewal > 0 {
            sleep((sent + TTL / 3).saturating_sub(actor.now())).await;
            sent = send_all(leases);
        }
        for lease in &mut *leases {
            let response = within(REQUEST_TIMEOUT, responses.message()).await?;
            let response = response.ok_or_else(|| Status::unavailable("the stream has ended"))?;
            if response.id != lease.id {
                let (asked, answered) = (lease.id, response.id);
                return Err(Failure::Violation(format!("{answered:x} came in place of {asked:x}")));
            }
            let what = if response.ttl > 0 { LeaseState::Renewed } else { LeaseState::Gone };
            lease.seen.push(LeaseObservation { sent, received: actor.now(), what });
            if what == LeaseState::Gone {
                return Err(Failure::NoProgress(format!("lease {:x} has expired", lease.id)));
            }
        }
    }
    Ok(())
}
