//! Defragmentation and leader transfers. Neither may change what clients see.

use std::time::Duration;

use anyhow::Result;
use proto::etcdserverpb as pb;
use rand::RngExt;
use tests::client::within;

use super::{Actor, REQUEST_TIMEOUT, operate};
use crate::world::HOST_NAMES;

pub async fn run(mut actor: Actor) -> Result<()> {
    while actor.continues_after(Duration::from_secs(5)).await {
        if actor.random.random() {
            let host = actor.any_host();
            let mut client = actor.client(host);
            let request = client.maintenance.defragment(pb::DefragmentRequest {});
            drop(operate(&format!("defragment ({})", HOST_NAMES[host]), request).await);
        } else {
            move_leader(&mut actor).await;
        }
    }
    Ok(())
}

/// Asks the leader, if there is one, to hand over to a random member.
pub async fn move_leader(actor: &mut Actor) {
    let host = actor.any_host();
    if let Ok(status) = within(REQUEST_TIMEOUT, actor.client(host).status()).await
        && let Some(leader) = actor.leader().await
    {
        let (leader, id) = (actor.client(leader), status.header.unwrap_or_default().member_id);
        drop(
            operate(&format!("move the leader ({})", HOST_NAMES[host]), leader.move_leader(id))
                .await,
        );
    }
}
