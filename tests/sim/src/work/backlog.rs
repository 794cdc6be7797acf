//! Hundreds of leases that are due at once. Checks that their number falls steadily once the faults
//! have ended, and that writes and the renewals of another lease are served meanwhile.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tests::client::{Client, prefix};
use tokio::time::sleep;

use super::Actor;
use crate::world::{Death, world};

const PREFIX: &str = "backlog/";
const TTL: Duration = Duration::from_secs(5);
/// Fewer than the lowest limit on pending proposals.
const GRANTS_AT_ONCE: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A fault can cause a late election, and the new leader starts the TTLs again.
const LONGEST_STANDSTILL: Duration = Duration::from_secs(20);

/// Grants the leases, each with a key. A crash of the leader then gives them all one deadline.
pub async fn build_up(actor: &mut Actor) -> Result<()> {
    // More than one command revokes, in either case.
    let leases = if world().plan.limits.contains_key("LEASES_PER_EXPIRY") { 160 } else { 600 };
    let grant = async |client: Client| {
        let grants = (0..GRANTS_AT_ONCE).map(|_| client.grant(0, TTL.as_secs() as i64));
        let put = |granted: &pb::LeaseGrantResponse| {
            let key = format!("{PREFIX}{:x}", granted.id).into();
            let put = pb::PutRequest { key, lease: granted.id, ..Default::default() };
            pb::RequestOp { request: Some(Request::RequestPut(put)) }
        };
        client.txn_of(try_join_all(grants).await?.iter().map(put).collect()).await
    };
    for _ in 0..leases / GRANTS_AT_ONCE {
        actor.retry("grant leases", grant).await?;
    }
    if let Some(leader) = actor.leader().await {
        world().trace.note(format_args!("FAULT Crash at the leader, with {leases} leases"));
        world().members[leader].kill(Death::Crash, Duration::ZERO);
    }
    Ok(())
}

/// Call it without faults.
pub async fn check(actor: &mut Actor) -> Result<()> {
    let grant = async |client: Client| client.grant(0, LONGEST_STANDSTILL.as_secs() as i64).await;
    let renewed = actor.retry("grant a lease", grant).await?.id;
    let request = pb::RangeRequest { count_only: true, ..prefix(PREFIX) };
    let mut fewest = i64::MAX;
    let mut since = actor.now();
    while fewest > 0 {
        let renew = async |client: Client| client.keep_alive(renewed).await;
        let ttl_s = actor.retry("renew a lease during a backlog", renew).await?.ttl;
        ensure!(ttl_s > 0, "a lease that was renewed has expired during a backlog");
        let put = async |client: Client| client.put("neighbour", "").await;
        actor.retry("write during a backlog", put).await?;
        let count = async |client: Client| client.range(request.clone()).await;
        let left = actor.retry("count the leases", count).await?.count;
        ensure!(left <= fewest, "expired leases have come back: {left} after {fewest}");
        if left < fewest {
            fewest = left;
            since = actor.now();
        }
        ensure!(actor.now() < since + LONGEST_STANDSTILL, "{left} leases do not expire");
        sleep(POLL_INTERVAL).await;
    }
    world().count("work: backlogs of lease expiries", 1);
    Ok(())
}
