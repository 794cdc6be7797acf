//! Exercises every etcd service through the `etcd-client` crate, as a typical user would.
//!
//! The arguments are the endpoints. Exits with 0 if every response is as expected, and otherwise
//! prints the first mismatch.

use std::error::Error;

use etcd_client::{
    AlarmAction, AlarmType, Client, Compare, CompareOp, ConnectOptions, DeleteOptions, EventType,
    GetOptions, LockOptions, MemberAddOptions, Permission, ProclaimOptions, PutOptions,
    ResignOptions, Txn, TxnOp, WatchOptions,
};

type CheckResult = Result<(), Box<dyn Error>>;

/// Returns a descriptive error if `actual` differs from `expected`.
fn expect<T: PartialEq + std::fmt::Debug>(what: &str, actual: T, expected: T) -> CheckResult {
    if actual == expected {
        Ok(())
    } else {
        Err(format!("{what}: got {actual:?}, expected {expected:?}").into())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> CheckResult {
    let endpoints: Vec<String> = std::env::args().skip(1).collect();
    let mut client = Client::connect(&endpoints, None).await?;
    keys(&mut client).await?;
    watches(&mut client).await?;
    leases(&mut client).await?;
    locks(&mut client).await?;
    elections(&mut client).await?;
    members(&endpoints).await?;
    maintenance(&endpoints).await?;
    users(&endpoints[..1]).await
}

async fn keys(client: &mut Client) -> CheckResult {
    client.put("a/1", "one", None).await?;
    client.put("a/2", "two", None).await?;
    let put = client.put("a/1", "uno", Some(PutOptions::new().with_prev_key())).await?;
    expect("previous value", put.prev_key().map(|kv| kv.value()), Some(b"one".as_slice()))?;
    let got = client.get("a/", Some(GetOptions::new().with_prefix())).await?;
    let values: Vec<&[u8]> = got.kvs().iter().map(|kv| kv.value()).collect();
    expect("prefix range", values, vec![b"uno", b"two"])?;
    let if_unchanged = Txn::new()
        .when([Compare::version("a/1", CompareOp::Equal, 2)])
        .and_then([TxnOp::put("a/3", "three", None)])
        .or_else([TxnOp::get("a/1", None)]);
    expect("transaction succeeded", client.txn(if_unchanged).await?.succeeded(), true)?;
    let deleted = client.delete("a/", Some(DeleteOptions::new().with_prefix())).await?;
    expect("deleted", deleted.deleted(), 3)?;
    let revision = deleted.header().ok_or("no header")?.revision();
    client.compact(revision, None).await?;
    let old = GetOptions::new().with_revision(revision - 1);
    match client.get("a/1", Some(old)).await {
        Err(error) if error.to_string().contains("has been compacted") => Ok(()),
        other => Err(format!("read at a compacted revision: {other:?}").into()),
    }
}

async fn watches(client: &mut Client) -> CheckResult {
    let mut watch = client.watch("w", Some(WatchOptions::new().with_prev_key())).await?;
    let created = watch.message().await?.ok_or("the watch has ended")?;
    expect("watch created", created.created(), true)?;
    client.put("w", "1", None).await?;
    client.delete("w", None).await?;
    let mut seen = Vec::new();
    while seen.len() < 2 {
        let response = watch.message().await?.ok_or("the watch has ended")?;
        seen.extend(response.events().iter().map(|event| event.event_type()));
    }
    expect("events", seen, vec![EventType::Put, EventType::Delete])
}

async fn leases(client: &mut Client) -> CheckResult {
    let lease = client.lease_grant(60, None).await?.id();
    client.put("leased", "", Some(PutOptions::new().with_lease(lease))).await?;
    let (mut keep_alive_sender, mut renewed) = client.lease_keep_alive(lease).await?;
    keep_alive_sender.keep_alive().await?;
    expect("renewed", renewed.message().await?.map(|response| response.ttl()), Some(60))?;
    let listed = client.leases().await?;
    expect("listed", listed.leases().iter().any(|found| found.id() == lease), true)?;
    client.lease_revoke(lease).await?;
    expect("keys after revoke", client.get("leased", None).await?.count(), 0)
}

async fn locks(client: &mut Client) -> CheckResult {
    let lease = client.lease_grant(60, None).await?.id();
    let options = LockOptions::new().with_lease(lease);
    let key = client.lock("lock", Some(options)).await?.key().to_vec();
    expect("lock key", client.get(key.clone(), None).await?.count(), 1)?;
    client.unlock(key.clone()).await?;
    expect("unlocked", client.get(key, None).await?.count(), 0)
}

async fn elections(client: &mut Client) -> CheckResult {
    let lease = client.lease_grant(60, None).await?.id();
    let campaign = client.campaign("election", "me", lease).await?;
    let leader = campaign.leader().ok_or("no leader")?.clone();
    let mut observed = client.observe("election").await?;
    let first = observed.message().await?.ok_or("nothing observed")?;
    expect("observed", first.kv().map(|kv| kv.value()), Some(b"me".as_slice()))?;
    client.proclaim("I", Some(ProclaimOptions::new().with_leader(leader.clone()))).await?;
    let current = client.leader("election").await?;
    expect("proclaimed", current.kv().map(|kv| kv.value()), Some(b"I".as_slice()))?;
    client.resign(Some(ResignOptions::new().with_leader(leader))).await?;
    expect("resigned", client.leader("election").await.is_err(), true)
}

/// Connects to a single member, because this client's member list is not linearizable: another
/// member may not have applied a change yet.
async fn members(endpoints: &[String]) -> CheckResult {
    let mut client = Client::connect(&endpoints[..1], None).await?;
    let before = client.member_list().await?.members().len();
    let learner = MemberAddOptions::new().with_is_learner();
    let added = client.member_add(["http://127.0.0.1:1"], Some(learner)).await?;
    let id = added.member().ok_or("no member")?.id();
    expect("members after add", client.member_list().await?.members().len(), before + 1)?;
    client.member_remove(id).await?;
    expect("members after remove", client.member_list().await?.members().len(), before)
}

/// Connects to a single member, because maintenance requests are per member.
async fn maintenance(endpoints: &[String]) -> CheckResult {
    let mut client = Client::connect(&endpoints[..1], None).await?;
    let alarms = client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
    expect("alarms", alarms.alarms().len(), 0)?;
    expect("has a leader", client.status().await?.leader() != 0, true)?;
    client.defragment().await?;
    expect("nonzero hash", client.hash_kv(0).await?.hash() != 0, true)?;
    let mut snapshot = client.snapshot().await?;
    let mut bytes = 0;
    while let Some(part) = snapshot.message().await? {
        bytes += part.blob().len();
    }
    expect("snapshot size (whole pages plus a hash)", (bytes % 4_096, bytes > 4_096), (32, true))
}

/// Connects to a single member, because each member checks tokens against the users that it has
/// applied.
async fn users(endpoints: &[String]) -> CheckResult {
    let mut client = Client::connect(endpoints, None).await?;
    client.user_add("root", "secret", None).await?;
    client.user_grant_role("root", "root").await?;
    client.role_add("own").await?;
    client.role_grant_permission("own", Permission::read_write("own/").with_prefix()).await?;
    client.user_add("alice", "hers", None).await?;
    client.user_grant_role("alice", "own").await?;
    client.auth_enable().await?;
    expect("unauthenticated get is rejected", client.get("own/a", None).await.is_err(), true)?;
    let connect = async |user: &str, password: &str| {
        let options = ConnectOptions::new().with_user(user, password);
        Client::connect(endpoints, Some(options)).await
    };
    expect("wrong password is rejected", connect("alice", "his").await.is_err(), true)?;
    let mut alice = connect("alice", "hers").await?;
    alice.put("own/a", "1", None).await?;
    expect("permitted key", alice.get("own/a", None).await?.count(), 1)?;
    match alice.get("another", None).await {
        Err(error) if error.to_string().contains("permission denied") => {}
        other => return Err(format!("key without permission: {other:?}").into()),
    }
    let mut root = connect("root", "secret").await?;
    expect("users", root.user_list().await?.users(), &["alice".to_owned(), "root".to_owned()][..])?;
    root.auth_disable().await?;
    expect("get after disabling auth", client.get("own/a", None).await?.count(), 1)
}
