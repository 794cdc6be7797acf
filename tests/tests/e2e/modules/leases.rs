//! Modules and the end of a lease.

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::needs_instar;
use tests::wait::until;

use super::cluster_with;

/// The lease that the hostile module attaches its put to.
const LEASE: i64 = 4711;

pub async fn put_on_an_ending_lease_is_dropped_and_logged(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (cluster, _) = cluster_with(&ctx, ::modules::HOSTILE, "hostile", &["/hostile/"]).await?;
    let member = &cluster.members[0];
    let client = member.client();
    client.grant(LEASE, 600).await?;
    let (key, value) = ("/hostile/key".into(), "gone:lease".into());
    client
        .kv
        .clone()
        .put(pb::PutRequest { key, value, lease: LEASE, ..Default::default() })
        .await?;
    client.revoke(LEASE).await?;

    ensure!(cluster.client(0).get("/hostile/leased").await?.kvs.is_empty(), "the put was applied");
    let is_logged = async || Ok(member.log().contains("dropped a module's put"));
    until("the dropped put is logged", is_logged).await?;
    Ok(Verdict::Passed)
}
