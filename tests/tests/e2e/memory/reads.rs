//! Requests and commands whose work grows with the store, and that change no key.

use anyhow::{Result, ensure};
use futures_util::future::{join_all, try_join_all};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tests::client::prefix;

use super::store::{PREFIX, Store};
use crate::raw;

/// Whether a command may be refused for its size.
#[derive(Clone, Copy, PartialEq)]
pub enum Outcome {
    Succeeds,
    MayBeRefused,
}

pub const COMMANDS: [(&str, Outcome); 19] = [
    ("get /large/ --prefix -w protobuf", Outcome::MayBeRefused),
    ("get /large/ --prefix --keys-only -w protobuf", Outcome::MayBeRefused),
    ("get /large/ --prefix --sort-by=MODIFY -w protobuf", Outcome::MayBeRefused),
    ("get /large/ --prefix --sort-by=VALUE --limit=10 -w protobuf", Outcome::MayBeRefused),
    ("get /large/ --prefix --limit=10 --rev=5 -w protobuf", Outcome::Succeeds),
    ("get /large/ --prefix --stream -w protobuf", Outcome::Succeeds),
    ("export /large/ export.jsonl", Outcome::Succeeds),
    ("diff /large/ /large/", Outcome::Succeeds),
    ("history /large/", Outcome::Succeeds),
    ("undo --prefix /large/ --to-rev 5 --dry-run", Outcome::Succeeds),
    ("lease timetolive 1 --keys -w protobuf", Outcome::MayBeRefused),
    ("lease list", Outcome::Succeeds),
    ("endpoint hashkv", Outcome::Succeeds),
    ("snapshot save backup.db", Outcome::Succeeds),
    ("snapshot status backup.db", Outcome::Succeeds),
    ("top --by size", Outcome::Succeeds),
    ("defrag", Outcome::Succeeds),
    ("machine put machine.wasm", Outcome::Succeeds),
    ("machine prepare DIGEST", Outcome::MayBeRefused),
];

pub async fn run_commands(store: &Store) -> Result<()> {
    let mut digest = String::new();
    for (command, outcome) in COMMANDS {
        let output = store.ctl()?.run(&command.replace("DIGEST", &digest)[..]).await?;
        store.check(command)?;
        if !output.succeeded() {
            ensure!(outcome == Outcome::MayBeRefused, "{command}: {}", output.stderr);
            store.expect_refusal(&output.stderr).await?;
        }
        let mut words = output.stdout.split_whitespace().take(100);
        digest = words.find(|word| word.starts_with("sha256:")).unwrap_or_default().to_owned();
    }
    Ok(())
}

/// Each list fits in the member's memory for responses, and all together do not. None may fail.
pub async fn run_lists_at_once(store: &Store, megabytes: usize) -> Result<()> {
    let limit = ((megabytes << 20) / (store.shape.key_bytes + store.shape.value_bytes + 30))
        .min(store.shape.keys);
    let list = async |client: tests::client::Client| {
        let listed =
            client.range(pb::RangeRequest { limit: limit as i64, ..prefix(PREFIX) }).await?;
        ensure!(listed.kvs.len() == limit, "{} of {limit} keys", listed.kvs.len());
        Ok(())
    };
    let listed = try_join_all((0..12).map(|_| list(store.client()))).await;
    store.check("twelve lists at once")?;
    listed.map(drop)
}

/// The state machine builds the response to a transaction in its own memory.
pub async fn run_transactions(store: &Store) -> Result<()> {
    let read = |range| pb::RequestOp { request: Some(Request::RequestRange(range)) };
    let get = |number| {
        read(pb::RangeRequest { key: store.shape.key(number).into(), ..Default::default() })
    };
    for operations in [vec![read(prefix(PREFIX)); 4], (0..128).map(get).collect()] {
        let txn = async || store.client().txn_of(operations.clone()).await.map(drop);
        let results = join_all((0..6).map(|_| txn())).await;
        store.check("six transactions that read")?;
        for status in results.into_iter().filter_map(Result::err) {
            store.expect_refusal(status.message()).await?;
        }
    }
    Ok(())
}

pub async fn run_gateway(store: &Store) -> Result<()> {
    for megabytes in [2, 10, 50] {
        let limit = (megabytes << 20) / (store.shape.key_bytes + store.shape.value_bytes);
        // The prefix and its end, in Base64.
        let body =
            format!(r#"{{"key":"L2xhcmdlLw==","range_end":"L2xhcmdlMA==","limit":{limit}}}"#);
        let address = &store.cluster.members[0].address;
        let responses =
            join_all((0..4).map(|_| raw::http_with(address, "POST", "/v3/kv/range", &[], &body)))
                .await;
        store.check(&format!("four lists of {megabytes} MiB as JSON"))?;
        for response in responses {
            let response = response?;
            if !response.status.contains("200") {
                store.expect_refusal(&response.body).await?;
            }
        }
    }
    Ok(())
}
