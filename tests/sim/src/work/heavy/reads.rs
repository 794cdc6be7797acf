//! Bursts of small range reads, and loops of lists. Checks that the server delays them instead of
//! refusing them, that each is complete, and that another client is served meanwhile.

use anyhow::Result;
use futures_util::future::try_join_all;
use rand::RngExt;
use tests::client::{Client, prefix, within};

use super::{Failure, fill, repeat, value};
use crate::work::{Actor, REQUEST_TIMEOUT, channel};
use crate::world::world;

const KEYS: usize = 200;
/// How many keys share all digits but the last.
const SMALL_RANGE_KEYS: usize = 10;
const BURST_READS: u64 = 100;
const LIST_LOOPS: usize = 4;
const LISTS_PER_LOOP: usize = 3;

/// Writes the keys unless an earlier round has, and returns a client with a connection of its own.
async fn prepare(
    actor: &mut Actor,
    name: &str,
    is_filled: &mut bool,
) -> Result<(usize, Client), Failure> {
    let host = actor.any_host();
    if !*is_filled {
        fill(&actor.client(host), name, KEYS, &value(200)).await?;
        *is_filled = true;
    }
    Ok((host, Client::from_channel(channel(host, None), actor.shared.token.clone())))
}

async fn list(client: &Client, name: String, keys: usize) -> Result<(), Failure> {
    let found = within(4 * REQUEST_TIMEOUT, client.range(prefix(&name))).await?.kvs;
    if found.len() != keys || !found.is_sorted_by(|a, b| a.key < b.key) {
        let count = found.len();
        return Err(Failure::Violation(format!("{name} has {keys} keys, but {count} were listed")));
    }
    Ok(())
}

fn small_range(actor: &mut Actor, name: &str) -> String {
    format!("{name}{:03}", actor.random.random_range(0..KEYS / SMALL_RANGE_KEYS))
}

pub async fn bursts(mut actor: Actor) -> Result<()> {
    const NAME: &str = "heavy/read/";
    let mut is_filled = false;
    // The server may refuse what its queue cannot hold, and other clients use the queue too.
    let reads = world().plan.limits.get("WAITING_REQUESTS").map_or(BURST_READS, |limit| limit / 2);
    repeat(&mut actor, "bursts of reads", async |actor| {
        let (_, client) = prepare(actor, NAME, &mut is_filled).await?;
        let read = |_| list(&client, small_range(actor, NAME), SMALL_RANGE_KEYS);
        try_join_all((0..reads).map(read)).await.map(drop)
    })
    .await
}

pub async fn lists(mut actor: Actor) -> Result<()> {
    const NAME: &str = "heavy/listed/";
    let mut is_filled = false;
    repeat(&mut actor, "loops of lists", async |actor| {
        let (host, client) = prepare(actor, NAME, &mut is_filled).await?;
        let list_loop = async |_| {
            for _ in 0..LISTS_PER_LOOP {
                list(&client, NAME.to_owned(), KEYS).await?;
            }
            Ok::<(), Failure>(())
        };
        let (other, small) = (actor.client(host), small_range(actor, NAME));
        let neighbour = async {
            within(REQUEST_TIMEOUT, other.put("heavy/neighbour", "")).await?;
            list(&other, small, SMALL_RANGE_KEYS).await
        };
        tokio::try_join!(try_join_all((0..LIST_LOOPS).map(list_loop)), neighbour).map(drop)
    })
    .await
}
