//! Defragmentation and leader transfers. Neither may change what clients see.

use std::time::Duration;

use anyhow::Result;
use proto::etcdserverpb as pb;
use rand::Rng;
use tests::client::within;

use super::{Actor, REQUEST_TIMEOUT, operate};
use crate::world::HOST_NAMES;

pub async fn run(mut actor: Actor) -> Result<()> {
    while actor.continues_after(Duration::from_secs(5)).await {
        let host = actor.any_host();
        let (mut client, name) = (actor.client(host), HOST_NAMES[host]);
        if actor.random.random() {
            let request = client.maintenance.defragment(pb::DefragmentRequest {});
            drop(operate(&format!("defragment ({name})"), request).await);
        } else if let Some(leader) = actor.leader().await
            && let Ok(status) = within(REQUEST_TIMEOUT, client.status()).await
        {
            let (leader, id) = (actor.client(leader), status.header.unwrap_or_default().member_id);
            drop(operate(&format!("move the leader ({name})"), leader.move_leader(id)).await);
        }
    }
    Ok(())
}
