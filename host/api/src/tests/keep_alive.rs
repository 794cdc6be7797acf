//! Tests of the renewals on one keep-alive stream.

use super::fake::LEASE_THAT_WAITS;
use super::*;
use crate::limits;

/// Sends the renewals and then `rest`, and half-closes.
async fn renew(sender: Sender, ids: Vec<i64>, rest: &'static [u8]) -> Reply {
    let requests = ids.into_iter().flat_map(|id| frame(&pb::LeaseKeepAliveRequest { id }));
    let body = [requests.chain(rest.iter().copied()).collect()];
    exchange(&sender, grpc_request("/etcdserverpb.Lease/LeaseKeepAlive"), &body).await.unwrap()
}

fn ids(reply: &Reply) -> Vec<i64> {
    unframe::<pb::LeaseKeepAliveResponse>(&reply.body).iter().map(|it| it.id).collect()
}

#[tokio::test]
async fn renewals_overlap_and_are_answered_in_order() {
    let running = start();
    let sent: Vec<i64> = (0..1_000).flat_map(|id| [LEASE_THAT_WAITS, id]).collect();
    // The stream ends with a half-close, or with a truncated message.
    for (round, (rest, code)) in [(&b""[..], 0), (b"\0\0", 2)].into_iter().enumerate() {
        let reply = tokio::spawn(renew(connect(running.address).await, sent.clone(), rest));
        let waiting = || running.fake.waiting.load(Ordering::SeqCst) as usize;
        until("all renewals wait", || waiting() == 1_000 * (round + 1)).await;
        running.fake.release.notify_waiters();
        let reply = reply.await.unwrap();
        assert_eq!((reply.grpc().0, ids(&reply)), (code, sent.clone()));
    }
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn stream_at_its_share_waits_and_leaves_room_for_others() {
    let running = start();
    let (share, sender) = (limits::RENEWALS_PER_WORKER / 2, connect(running.address).await);
    let waiting = || running.fake.waiting.load(Ordering::SeqCst) as usize;
    let flood = tokio::spawn(renew(sender.clone(), vec![LEASE_THAT_WAITS; share + 10], b""));
    until("the stream has its share", || waiting() >= share).await;
    // On the same connection, and so on the same thread.
    assert_eq!(ids(&renew(sender, vec![2, 4], b"").await), [2, 4]);
    assert_eq!(waiting(), share);
    until("the rest is answered", || {
        running.fake.release.notify_waiters();
        flood.is_finished()
    })
    .await;
    assert_eq!(ids(&flood.await.unwrap()).len(), share + 10);
    running.server.stop(Duration::ZERO);
}
