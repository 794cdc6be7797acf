//! Modules and the end of a lease.

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use tests::case::{TestContext, Verdict};
use tests::watching::channel;

use super::cluster_with;
use crate::slow::until;

/// The lease that the hostile module attaches its put to.
const LEASE: i64 = 4711;

pub async fn put_on_an_ending_lease_is_dropped_and_logged(ctx: TestContext) -> Result<Verdict> {
    if !ctx.is_instar() {
        return Ok(Verdict::Skipped("etcd has no modules".to_owned()));
    }
    let (cluster, _) = cluster_with(&ctx, ::modules::HOSTILE, "hostile", &["/hostile/"]).await?;
    let member = &cluster.members[0];
    let mut leases = LeaseClient::new(channel(&member.address));
    leases.lease_grant(pb::LeaseGrantRequest { id: LEASE, ttl: 600 }).await?;
    let (key, value) = ("/hostile/key".into(), "gone:lease".into());
    let put = pb::PutRequest { key, value, lease: LEASE, ..Default::default() };
    KvClient::new(channel(&member.address)).put(put).await?;
    leases.lease_revoke(pb::LeaseRevokeRequest { id: LEASE }).await?;

    ensure!(cluster.client(0).get("/hostile/leased").await?.kvs.is_empty(), "the put was applied");
    let is_logged = async || Ok(member.log().contains("dropped a module's put"));
    until("the dropped put is logged", is_logged).await?;
    Ok(Verdict::Passed)
}
