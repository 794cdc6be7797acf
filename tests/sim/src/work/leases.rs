//! Leases that are renewed for a while, and then revoked or left to expire. Checks the lease
//! guarantees, and that the time of a long outage does not count against a lease.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, anyhow};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use rand::RngExt;
use tests::check::leases::{Health, LeaseObservation, LeaseRecording, LeaseState, check_lease};
use tests::client::{prefix, within};

use super::{Actor, RECOVERY_TIMEOUT, Shared};
use crate::plan::{Fault, Work, one_of};
use crate::world::world;

/// Short, so that a renewal is soon tried on another member.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(700);
const POLL_INTERVAL: Duration = Duration::from_millis(800);

/// Uses one lease after another until the faults end.
pub async fn run(mut actor: Actor) -> Result<Vec<LeaseRecording>> {
    let mut leases = Vec::new();
    while actor.continues_after(POLL_INTERVAL).await {
        let (id, ttl_s) = (
            actor.random.random_range(1..i64::MAX),
            one_of(&mut actor.random, world().plan.lease_ttls_s),
        );
        let ttl = Duration::from_secs(ttl_s);
        let (mut lease, client) =
            (LeaseRecording { id, ttl, ..Default::default() }, actor.any_client());
        let grant = async { client.grant(id, ttl_s as i64).await.map(|_| LeaseState::Renewed) };
        if observe(&actor, &mut lease, grant).await.is_some()
            && within(REQUEST_TIMEOUT, actor.any_client().txn(attach_keys(id))).await.is_ok()
        {
            follow(&mut actor, &mut lease).await;
            world().count("work: leases", 1);
            leases.push(lease);
        }
    }
    Ok(leases)
}

/// Grants leases that nobody renews, so that a change of leader often meets an expiry.
pub async fn abandon(mut actor: Actor) -> Result<()> {
    while actor.continues_after(Duration::from_millis(400)).await {
        drop(within(REQUEST_TIMEOUT, actor.any_client().grant(0, 1)).await);
    }
    Ok(())
}

fn attach_keys(lease: i64) -> pb::TxnRequest {
    let put = |name| {
        let key = format!("lease/{lease}/{name}").into();
        let request = Request::RequestPut(pb::PutRequest { key, lease, ..Default::default() });
        pb::RequestOp { request: Some(request) }
    };
    pb::TxnRequest { success: vec![put("a"), put("b")], ..Default::default() }
}

/// Renews a lease, and then waits for its end.
async fn follow(actor: &mut Actor, lease: &mut LeaseRecording) {
    let id = lease.id;
    for _ in 0..actor.random.random_range(0..15) {
        actor.pause(lease.ttl / 2).await;
        let client = actor.any_client();
        let renewal = async {
            let exists = client.keep_alive(id).await?.ttl > 0;
            Ok(if exists { LeaseState::Renewed } else { LeaseState::Gone })
        };
        if actor.is_healed() || observe(actor, lease, renewal).await == Some(LeaseState::Gone) {
            break;
        }
    }
    if actor.random.random_ratio(1, 4) {
        lease.revoked = Some(actor.now());
        drop(within(REQUEST_TIMEOUT, actor.any_client().revoke(id)).await);
    }
    // A new leader renews every lease, so only after that much time can an expiry be late.
    let watched_for = lease.ttl + RECOVERY_TIMEOUT;
    while actor.shared.recovered.get().is_none_or(|since| actor.now() < since + watched_for) {
        let (client, mut keys) = (actor.any_client(), None);
        let read = async {
            let found = client.range(prefix(&format!("lease/{id}/"))).await?;
            keys = Some((found.header.unwrap_or_default().revision, found.kvs.len()));
            Ok(if found.kvs.is_empty() { LeaseState::Gone } else { LeaseState::Present })
        };
        let state = observe(actor, lease, read).await;
        lease.keys.extend(keys);
        if state == Some(LeaseState::Gone) {
            return;
        }
        actor.pause(POLL_INTERVAL.max(lease.ttl / 20)).await;
    }
}

async fn observe(
    actor: &Actor,
    lease: &mut LeaseRecording,
    request: impl Future<Output = Result<LeaseState, tonic::Status>>,
) -> Option<LeaseState> {
    let sent = actor.now();
    let what = within(REQUEST_TIMEOUT, request).await.ok()?;
    lease.seen.push(LeaseObservation { sent, received: actor.now(), what });
    Some(what)
}

/// Until the cluster has `recovered`, each new leader may extend all leases.
pub fn check(leases: Vec<LeaseRecording>, shared: &Shared, recovered: Duration) -> Result<()> {
    let settled = recovered.max(world().last_disturbance.get());
    let (plan, outages) = (&world().plan, long_outages(shared));
    let without_outages = |time: Duration| {
        let passed = outages.iter().map(|outage| time.min(outage.end).saturating_sub(outage.start));
        time - passed.sum::<Duration>()
    };
    // Hosts run their ticks one after another, so their clocks differ by up to one.
    let share = if plan.faults.contains(&Fault::ClockDrift) { 0.88 } else { 1.0 };
    let health = Health { since: without_outages(settled), extension: plan.election_timeout };
    for mut lease in leases {
        lease.ttl = lease.ttl.mul_f64(share) - 2 * plan.tick;
        lease.revoked = lease.revoked.map(without_outages);
        for seen in &mut lease.seen {
            (seen.sent, seen.received) =
                (without_outages(seen.sent), without_outages(seen.received));
        }
        check_lease(&lease, health).map_err(|violation| anyhow!(violation))?;
    }
    Ok(())
}

/// The times that certainly do not count, without overlaps. A leader cannot tell a short outage
/// from a slow link, and notices the start of one only at its next heartbeat.
fn long_outages(shared: &Shared) -> Vec<Range<Duration>> {
    let plan = &world().plan;
    if plan.members == 1 || plan.has(Work::Membership) {
        return Vec::new();
    }
    let (healed, mut end) = (shared.healed.get().unwrap_or(Duration::MAX), Duration::ZERO);
    let outages = shared.outages.borrow();
    let long = outages.iter().filter_map(|outage| {
        let outage = (outage.start + plan.election_timeout / 2).max(end)..outage.end.min(healed);
        (outage.start + 2 * plan.election_timeout < outage.end).then(|| {
            end = outage.end;
            outage
        })
    });
    long.collect()
}
