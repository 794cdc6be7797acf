//! One fault of single connections in an otherwise healthy cluster. Checks that the healthy members
//! commit writes and serve reads within `BOUND`, while the fault lasts.

use std::time::Duration;

use anyhow::{Context, Result};
use proto::etcdserverpb as pb;
use rand::RngExt;
use tests::client::{Client, within};
use tokio::time::{Instant, timeout_at};

use crate::faults;
use crate::plan::Fault;
use crate::work::{Actor, REQUEST_TIMEOUT, member_hosts};
use crate::world::{HOST_NAMES, SMALL_WRITE_BYTES, world};

/// It allows for a new connection, an election and the client's retries. It is well below the 30 s
/// after which TCP gives up.
const BOUND: Duration = Duration::from_secs(20);
const KEY: &str = "progress";

/// Call it without faults.
pub async fn check(actor: &mut Actor, fault: Fault) -> Result<()> {
    let members = actor.retry("list the members", async |client| client.members().await).await?;
    let is_voter =
        |host: &usize| members.iter().any(|it| it.name == HOST_NAMES[*host] && !it.is_learner);
    let mut healthy: Vec<usize> = member_hosts().filter(is_voter).collect();
    let voters = healthy.len();
    let leader = if actor.random.random_bool(0.8) { actor.leader().await } else { None };
    let host = leader.unwrap_or_else(|| actor.any_host());
    if fault == Fault::LargeWritesStall {
        healthy.retain(|other| *other != host);
    }
    if voters == 1 || healthy.len() <= voters / 2 {
        return Ok(());
    }

    // Random bytes stay large, also if they are compressed.
    let value: Vec<u8> = (0..3 * SMALL_WRITE_BYTES).map(|_| actor.random.random()).collect();
    let put = pb::PutRequest { key: KEY.into(), value: value.into(), ..Default::default() };
    let write_and_read = async |mut client: Client| {
        client.kv.put(put.clone()).await?;
        client.get(KEY).await
    };
    let (name, deadline) = (HOST_NAMES[host], Instant::now() + BOUND);
    world().trace.note(format_args!("FAULT {fault:?} at {name}, until {healthy:?} serve"));
    faults::stall_connections(actor, fault, host, 2 * BOUND);
    // A leader now has a large entry. The put may fail, because its member is not healthy.
    drop(within(REQUEST_TIMEOUT, write_and_read(actor.client(host))).await);
    for other in healthy {
        let hosts = [other];
        let served = actor.retry_on(&hosts, "write and read", write_and_read);
        timeout_at(deadline, served).await.with_context(|| {
            format!("{} does not serve {BOUND:?} after {fault:?} at {name}", HOST_NAMES[other])
        })??;
    }
    world().count(&format!("work: commits during {fault:?}"), 1);
    faults::heal();
    Ok(())
}
