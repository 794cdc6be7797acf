//! Calls of the probe module through its mount, for `modules`. Checks that a call with a request ID
//! is applied once and always has the same result, that one in a transaction shares its revision,
//! and that one that waits is woken.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use rand::RngExt;
use serde_json::{Value, json};
use tests::client::{Client, prefix, put_op, within};
use tokio::time::sleep;
use tonic::Status;

use super::{Actor, REQUEST_TIMEOUT};
use crate::world::world;

pub const MOUNT: &str = "rpc/";
/// The probe must be granted this.
pub const PREFIX: &str = "calls/";

/// The calls so far.
#[derive(Default)]
pub struct Calls {
    count: usize,
    /// The keys that an acknowledged request has written.
    acknowledged: Vec<String>,
}

async fn call(client: Client, key: &str, script: &Value) -> Result<Bytes, Status> {
    let (key, value) = (format!("{MOUNT}{key}").into(), script.to_string().into());
    let put = pb::PutRequest { key, value, prev_kv: true, ..Default::default() };
    let response = within(REQUEST_TIMEOUT, client.kv.clone().put(put)).await?;
    Ok(response.into_inner().prev_kv.unwrap_or_default().value)
}

impl Calls {
    /// Makes one kind of call. The module must have been mounted.
    pub async fn step(&mut self, actor: &mut Actor) -> Result<()> {
        match actor.random.random_range(0..3) {
            0 => self.repeat(actor).await,
            1 => self.in_transaction(actor).await,
            _ => self.wait(actor).await.map(drop),
        }
    }

    fn next_key(&mut self, kind: &str) -> String {
        self.count += 1;
        format!("{PREFIX}{kind}/{}", self.count)
    }

    async fn repeat(&mut self, actor: &mut Actor) -> Result<()> {
        let key = self.next_key("once");
        let script = json!([{"op": "add", "key": key}, {"op": "moment"}]);
        let mut first = None;
        for _ in 0..3 {
            if let Ok(result) = call(actor.any_client(), &format!("run?id={key}"), &script).await {
                ensure!(*first.get_or_insert(result.clone()) == result, "{key} has two results");
            }
        }
        self.acknowledged.extend(first.map(|_| key));
        Ok(())
    }

    async fn in_transaction(&mut self, actor: &mut Actor) -> Result<()> {
        let guard = self.next_key("guard");
        let script = json!([{"op": "add", "key": guard.replace("guard", "guarded")}]);
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare { key: guard.clone().into(), ..Default::default() }],
            success: vec![put_op(&guard, ""), put_op(&format!("{MOUNT}run"), &script.to_string())],
            failure: Vec::new(),
        };
        for _ in 0..2 {
            if within(REQUEST_TIMEOUT, actor.any_client().txn(txn.clone())).await.is_ok() {
                self.acknowledged.push(guard.clone());
            }
        }
        Ok(())
    }

    /// Returns whether a call that waits for a key has received it.
    pub async fn wait(&mut self, actor: &mut Actor) -> Result<bool> {
        let key = self.next_key("awaited");
        let script = json!([{"op": "await", "key": key}]);
        let (reader, writer) = (actor.any_client(), actor.any_client());
        let delay = Duration::from_millis(actor.random.random_range(0..200));
        let put = async {
            sleep(delay).await;
            within(REQUEST_TIMEOUT, writer.put(&key, "there")).await
        };
        let (result, _) = tokio::join!(call(reader, "run", &script), put);
        let Ok(result) = result else { return Ok(false) };
        ensure!(result == r#"["there"]"#, "a call that waits for {key} returned {result:?}");
        world().count("work: module calls that wait", 1);
        Ok(true)
    }

    pub async fn check(&self, actor: &mut Actor) -> Result<()> {
        let list = async |client: Client| client.range(prefix(MOUNT)).await;
        ensure!(actor.retry("list the mount", list).await?.count == 0, "a call was stored");
        let list = async |client: Client| client.range(prefix(PREFIX)).await;
        let mut revisions = BTreeMap::new();
        for stored in actor.retry("list the calls", list).await?.kvs {
            let key = String::from_utf8(stored.key.to_vec())?;
            ensure!(stored.version == 1, "{key} was written {} times", stored.version);
            revisions.insert(key, stored.mod_revision);
        }
        let lost = self.acknowledged.iter().find(|key| !revisions.contains_key(*key));
        ensure!(lost.is_none(), "an acknowledged call is lost: {lost:?}");
        for number in 1..=self.count {
            let [put, call] =
                ["guard", "guarded"].map(|it| revisions.get(&format!("{PREFIX}{it}/{number}")));
            ensure!(put == call, "transaction {number} wrote at {put:?}, and its call at {call:?}");
        }
        Ok(())
    }
}
