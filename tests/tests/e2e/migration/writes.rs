//! Random writes to a few keys, so that revisions depend on each other.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::select_all;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::TargetUnion;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::client::{Client, put_op, within};
use tonic::Status;

const WRITERS: u64 = 4;

/// Writes through `clients` for as long as `work` takes.
pub async fn during<T>(clients: &[Client], seed: u64, work: impl Future<Output = T>) -> T {
    let writers = (0..WRITERS).map(|writer| Box::pin(write_forever(clients, seed ^ writer)));
    tokio::select! {
        result = work => result,
        (never, ..) = select_all(writers) => match never {},
    }
}

async fn write_forever(clients: &[Client], seed: u64) -> Infallible {
    let mut random = StdRng::seed_from_u64(seed);
    loop {
        let client = &clients[random.random_range(0..clients.len())];
        // Rejected requests belong to the load, and a member may be down.
        drop(within(Duration::from_secs(1), write(client, &mut random)).await);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn write(client: &Client, random: &mut StdRng) -> Result<(), Status> {
    let (key, lease) = (format!("load/{}", random.random_range(0..6)), random.random_range(1..4));
    match random.random_range(0..12) {
        0 => client.grant(lease, 600).await.map(drop),
        1 => client.revoke(lease).await.map(drop),
        2 | 3 => client.put_leased(&key, lease).await.map(drop),
        4 | 5 => client.delete(&key, "").await.map(drop),
        6 => client.delete(&key, "load0").await.map(drop),
        7 | 8 => {
            let success = vec![put_op(&key, "created"), put_op("last", &key)];
            let target_union = Some(TargetUnion::Version(0));
            let compare = vec![pb::Compare { key: key.into(), target_union, ..Default::default() }];
            client.txn(pb::TxnRequest { compare, success, failure: Vec::new() }).await.map(drop)
        }
        _ => client.put(&key, &"v".repeat(1 << random.random_range(0..16))).await.map(drop),
    }
}
