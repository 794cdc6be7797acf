//! Leases with many keys, large range deletes, and overwrites that leave much to compact. Checks
//! that a lease or a range disappears in one revision, and that every lease that is due ends.

use std::time::Duration;

use anyhow::Result;
use proto::etcdserverpb as pb;
use rand::RngExt;
use tests::check::leases::EXPIRY_TOLERANCE;
use tests::client::{Client, prefix, within};
use tonic::Status;

use super::{Failure, fill, repeat, value};
use crate::plan::one_of;
use crate::work::{Actor, REQUEST_TIMEOUT};
use crate::world::world;

const LEASED: &str = "heavy/leased/";
const TTL: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The number of keys, and the length of their common prefix.
const SHAPES: [(usize, usize); 3] = [(150, 600), (400, 100), (600, 10)];

/// A prefix that no other round uses, and the number of keys to put under it.
fn new_range(actor: &mut Actor, parent: &str) -> (String, usize) {
    let (keys, bytes) = one_of(&mut actor.random, &SHAPES);
    (format!("{parent}{:x}/{}", actor.random.random::<u64>(), "k".repeat(bytes)), keys)
}

async fn count(client: &Client, name: &str, revision: i64) -> Result<usize, Status> {
    let request = pb::RangeRequest { count_only: true, revision, ..prefix(name) };
    Ok(within(REQUEST_TIMEOUT, client.range(request)).await?.count as usize)
}

/// Attaches many keys to a lease, and then revokes it or lets it expire.
pub async fn large_leases(mut actor: Actor) -> Result<()> {
    repeat(&mut actor, "leases with many keys", async |actor| {
        let (client, (name, keys)) = (actor.any_client(), new_range(actor, LEASED));
        let grant = async || within(REQUEST_TIMEOUT, client.grant(0, TTL.as_secs() as i64)).await;
        let lease = grant().await?.id;
        fill(&client, &name, keys, &pb::PutRequest { lease, ..value(20) }).await?;
        // This one is due just after the large one, which must not hold it up.
        let (small, small_name) = (grant().await?.id, format!("{LEASED}small/{lease:x}"));
        within(REQUEST_TIMEOUT, client.put_leased(&small_name, small)).await?;
        let deadline = actor.now() + TTL + world().plan.election_timeout + EXPIRY_TOLERANCE;
        if actor.random.random_ratio(1, 3) {
            within(REQUEST_TIMEOUT, client.revoke(lease)).await?;
        }
        // The leases of earlier rounds must have ended too.
        while let left @ 1.. = count(&client, LEASED, 0).await? {
            let own = count(&client, &name, 0).await?;
            if own != 0 && own != keys {
                return Err(Failure::Violation(format!(
                    "lease {lease:x} has {own} of {keys} keys"
                )));
            }
            if actor.now() > deadline {
                return Err(Failure::NoProgress(format!("{left} keys outlive their leases")));
            }
            actor.pause(POLL_INTERVAL).await;
        }
        Ok(())
    })
    .await
}

/// Fills a range and deletes it, with or without asking for the previous values.
pub async fn large_deletes(mut actor: Actor) -> Result<()> {
    repeat(&mut actor, "large deletes", async |actor| {
        let (mut client, (name, keys)) = (actor.any_client(), new_range(actor, "heavy/deleted/"));
        fill(&client, &name, keys, &value(one_of(&mut actor.random, &[0, 300]))).await?;
        let (pb::RangeRequest { key, range_end, .. }, prev_kv) = (prefix(&name), actor.random.random());
        let delete = client.kv.delete_range(pb::DeleteRangeRequest { key, range_end, prev_kv });
        let response = within(REQUEST_TIMEOUT, delete).await?.into_inner();
        let revision = response.header.unwrap_or_default().revision;
        let other = actor.any_client();
        let (before, after) =
            (count(&other, &name, revision - 1).await?, count(&other, &name, revision).await?);
        let (deleted, returned) = (response.deleted as usize, response.prev_kvs.len());
        if (before, deleted, after) != (keys, keys, 0) || returned != usize::from(prev_kv) * keys {
            return Err(Failure::Violation(format!(
                "of {keys} keys, {before} existed, {deleted} were deleted, {returned} were returned \
                 and {after} are left"
            )));
        }
        Ok(())
    })
    .await
}

/// Overwrites the same keys until the last compaction has finished, so that each takes many steps.
pub async fn overwrite(mut actor: Actor) -> Result<()> {
    const KEYS: usize = 100;
    const INTERVAL: Duration = Duration::from_millis(400);
    while !actor.shared.operators_finished.get() {
        if !actor.continues_after(INTERVAL).await {
            actor.pause(INTERVAL).await;
        }
        if fill(&actor.any_client(), "heavy/overwritten/", KEYS, &value(8)).await.is_ok() {
            world().count("work: overwritten keys", KEYS as u64);
        }
    }
    Ok(())
}
