//! A cluster with every kind of replicated state, and checks that another cluster has the same
//! state and behaviour.
//!
//! The backup and compatibility tests share this fixture. To cover a new kind of state, add it to
//! `populate`, and to `Contents` or `must_behave`. `populate` also runs against the released
//! server, so it must not use newer features.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use serde_json::json;
use tests::client::{Client, prefix};
use tests::cluster::{Cluster, Member};
use tests::ctl::{Ctl, ROOT};
use tonic::{Code, Status};

use crate::restore::Content;

/// May read and write under `alice/`.
pub const ALICE: (&str, &str) = ("alice", "hers");
pub const QUEUE: &str = "fenced-queue";
/// A key whose tenant has reached its key quota.
pub const OVER_QUOTA: &str = "/tenants/full/third";
pub const LEASE: i64 = 7;
/// The lease TTL and the claim duration both outlast every test.
const LEASE_TTL_S: i64 = 7_200;
pub const CLAIM_MS: u64 = 7_200_000;
/// A century. Replicated time follows the wall clock, and `tests/releases` keeps this claim.
const FIRST_CLAIM_MS: u64 = 100 * 365 * 86_400_000;
const COMPACTED: i64 = 40;
/// A revision that has not been compacted.
pub const PAST: i64 = 50;
/// The number of keys under `dir/` after `populate`.
const KEYS: i64 = 20;

/// Values that the cluster returned during `populate`.
#[derive(Clone, Copy)]
pub struct Populated {
    /// The fencing token of the claim on the first of the queue's two items.
    pub token: u64,
}

/// Writes history, leases, modules with grants and rows, the state machine kv 1.1 (finalised) and
/// users, then enables authentication. `components` is the directory with the modules and
/// `kv-1.1.0.wasm`.
pub async fn populate(cluster: &mut Cluster, ctl: &Path, components: &Path) -> Result<Populated> {
    let (ctl, client) = (Ctl::new(ctl).of(&cluster.members[0]), cluster.client(0));
    write_history(&client).await?;
    ctl.activate_machine(&components.join("kv-1.1.0.wasm")).await?;
    ctl.succeeds(&["machine", "finalise", "--wait"]).await?;
    ctl.activate_module(components, "prefix-quota", "/tenants/").await?;
    for (key, value) in [(".quota", "2"), ("first", ""), ("second", "")] {
        client.put(&format!("/tenants/full/{key}"), value).await?;
    }
    ctl.activate_module(components, QUEUE, "/queue/").await?;
    for item in ["first", "second"] {
        client.call_json(QUEUE, "push", json!({ "queue": "jobs", "item": item })).await?;
    }
    let (_, token) = claim(&client, "jobs", FIRST_CLAIM_MS).await?;
    for args in [
        &["user", "add", &format!("{}:{}", ROOT.0, ROOT.1)][..],
        &["user", "add", &format!("{}:{}", ALICE.0, ALICE.1)],
        &["role", "add", "own"],
        &["role", "grant-permission", "own", "readwrite", "alice/", "--prefix"],
        &["user", "grant-role", ALICE.0, "own"],
        &["auth", "enable"],
    ] {
        ctl.succeeds(args).await?;
    }
    log_in(cluster).await?;
    Ok(Populated { token })
}

async fn write_history(client: &Client) -> Result<()> {
    for number in 0..90 {
        client.put(&format!("dir/{:02}", number % 30), &format!("value {number}")).await?;
    }
    client.delete("dir/10", "dir/20").await?;
    client.compact(COMPACTED).await?;
    for id in [LEASE, i64::MAX] {
        client.grant(id, LEASE_TTL_S).await?;
    }
    client.put_leased("leased", LEASE).await?;
    Ok(())
}

/// Authenticates as root and sets the token on all members.
pub async fn log_in(cluster: &mut Cluster) -> Result<()> {
    let client = cluster.client(0).without_token();
    let logged_in = async || client.authenticate(ROOT.0, ROOT.1).await;
    let token = cluster.members[0].retry_until_ok(logged_in).await?;
    for member in &mut cluster.members {
        member.token = Some(token.clone());
    }
    Ok(())
}

/// Claims the first free item of a queue. Returns its ID and the fencing token.
pub async fn take(client: &Client, queue: &str) -> Result<(u64, u64)> {
    claim(client, queue, CLAIM_MS).await
}

async fn claim(client: &Client, queue: &str, for_ms: u64) -> Result<(u64, u64)> {
    let taken =
        client.call_json(QUEUE, "take", json!({ "queue": queue, "for_ms": for_ms })).await?;
    let id = taken["id"].as_str().with_context(|| format!("no item was claimed: {taken}"))?;
    Ok((id.parse()?, taken["token"].as_u64().context("no token")?))
}

/// The replicated state that a member exposes through its APIs.
pub struct Contents {
    pub keys: Content,
    /// Name, component, grants, and whether it is enabled.
    pub modules: Vec<(String, Bytes, Vec<Bytes>, bool)>,
    /// The active state machine, the previous one, and the schema version.
    pub machines: (Bytes, Bytes, u32),
}

impl Contents {
    pub async fn of(member: &Member) -> Result<Self> {
        // The first read is linearizable, so the later reads are at least as recent.
        let client = member.client();
        let keys = Content::of(&client, PAST).await?;
        let modules = client.modules().await?.modules.into_iter();
        let modules = modules.map(|it| (it.name, it.digest, it.grants, it.enabled)).collect();
        let machines = client.machines().await?;
        let machines = (machines.active, machines.previous, machines.schema_version);
        Ok(Self { keys, modules, machines })
    }

    /// Fails unless every member has these contents.
    pub async fn must_be_in(&self, cluster: &Cluster) -> Result<()> {
        for member in &cluster.members {
            let (found, name) = (Self::of(member).await?, &member.name);
            found.keys.must_equal(&self.keys).with_context(|| name.clone())?;
            ensure!(found.modules == self.modules, "{name} has the modules {:?}", found.modules);
            ensure!(found.machines == self.machines, "{name} has {:?}", found.machines);
        }
        Ok(())
    }
}

/// Exercises the state from `populate` that no listing shows: users, the state machine's own table,
/// the modules' rows and the log index. It writes, so it can pass only once per state.
pub async fn must_behave(member: &Member, populated: Populated) -> Result<()> {
    let client = member.client();
    must_keep_users(&client).await?;
    must_count(&client).await?;
    must_fail(client.put(OVER_QUOTA, "").await, Code::FailedPrecondition).context("the quota")?;

    let pushed =
        client.call_json(QUEUE, "push", json!({ "queue": "jobs", "item": "third" })).await?;
    ensure!(pushed["id"] == format!("{:020}", 3), "the queue reused an item ID: {pushed}");
    let (id, token) = take(&client, "jobs").await?;
    ensure!(id == 2, "expected to claim item 2, got item {id}");
    ensure!(token > populated.token, "fencing token {token} is not above {}", populated.token);
    let held = json!({ "queue": "jobs", "id": format!("{:020}", 1), "token": populated.token });
    client.call_json(QUEUE, "finish", held).await.context("finish the claimed item")?;
    client.revoke(LEASE).await?;
    ensure!(client.get("leased").await?.kvs.is_empty(), "a key outlived its lease");
    Ok(())
}

pub async fn must_keep_users(client: &Client) -> Result<()> {
    must_fail(client.without_token().get("dir/00").await, Code::InvalidArgument)?;
    let alice = client.without_token().as_user(ALICE.0, ALICE.1).await?;
    alice.put("alice/key", "").await?;
    must_fail(alice.put("dir/00", "").await, Code::PermissionDenied)
}

/// kv 1.1 serves counts from its own table, which must match the keys before and after a deletion.
async fn must_count(client: &Client) -> Result<()> {
    let count = async || {
        let counted = client.range(pb::RangeRequest { count_only: true, ..prefix("dir/") }).await;
        counted.map(|range| range.count)
    };
    let before = count().await?;
    client.delete("dir/00", "dir/01").await?;
    let counts = (before, count().await?);
    ensure!(counts == (KEYS, KEYS - 1), "wrong key counts: {counts:?}");
    Ok(())
}

pub fn must_fail<T: std::fmt::Debug>(result: Result<T, Status>, code: Code) -> Result<()> {
    match result {
        Err(status) if status.code() == code => Ok(()),
        other => bail!("expected {code:?}: {other:?}"),
    }
}
