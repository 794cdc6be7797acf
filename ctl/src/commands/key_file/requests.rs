//! The requests of an import. Each can safely be retried, as a whole or split into smaller requests.
//!
//! No API reports a server's request limits, and only the root role can list mounts. A *probe*
//! detects both before the first write. It is a transaction whose puts name a lease that does not
//! exist, so the server always rejects it, and the error shows whether a limit or a mount was hit.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::instar::v1::ListModulesRequest;

use super::input::Entry;
use super::retry::{is_transient, retried};
use crate::client::{Client, Retry};
use crate::commands::rpc;
use crate::commands::support::reads::{RESPONSE_BYTES_MAX, get, pairs};
use crate::commands::support::spool::Batches;
use crate::failure::{Cause, Failure};

/// etcd's default for `--max-txn-ops`.
const BATCH_KEYS: usize = 128;

/// What the cluster has for the key of an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Found {
    Nothing,
    SameValue,
    OtherValue,
}

/// Sends `request` for all entries, and visits each entry with its result. A refused batch is
/// halved, until it is within the server's limits or the entry at fault is found.
pub async fn in_batches(
    mut entries: Batches<Entry>,
    request: impl AsyncFn(&[Entry]) -> Result<Vec<Found>, Failure>,
    mut visit: impl FnMut(&Entry, Found) -> Result<(), Failure>,
) -> Result<(), Failure> {
    while let Some(batch) = entries.batch(BATCH_KEYS)? {
        // The next one is last.
        let mut parts = vec![&batch[..]];
        while let Some(part) = parts.pop() {
            match (retried(async || request(part).await).await, part) {
                (Ok(found), _) => {
                    part.iter().zip(found).try_for_each(|(entry, found)| visit(entry, found))?;
                }
                (Err(failure), _) if !is_refusal(&failure) => return Err(failure),
                (Err(failure), [entry]) => return Err(entry.blame(failure)),
                (Err(_), _) => {
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                }
            }
        }
    }
    Ok(())
}

fn is_refusal(failure: &Failure) -> bool {
    let is_general =
        matches!(failure.cause, Cause::Deadline | Cause::NoConnection | Cause::UserEmpty);
    !is_general && !is_transient(failure)
}

pub async fn look_up(client: &Client, entries: &[Entry]) -> Result<Vec<Found>, Failure> {
    let success = entries.iter().map(|entry| get(&entry.key, 0)).collect();
    let request = pb::TxnRequest { success, ..Default::default() };
    client.check_size(&request)?;
    let response = client.call(Retry::Read, |connection| {
        let mut service = client.kv(connection).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let request = request.clone();
        async move { service.txn(request).await }
    });
    let current = pairs(response.await?, entries.len())?;
    let found = entries.iter().zip(current).map(|(entry, current)| match current {
        None => Found::Nothing,
        Some(pair) if pair.value == entry.value => Found::SameValue,
        Some(_) => Found::OtherValue,
    });
    Ok(found.collect())
}

/// Whether a transaction may replace a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    None,
    KeysAreMissing,
}

fn transaction(entries: &[Entry], guard: Guard, lease: i64) -> pb::TxnRequest {
    let is_missing = |entry: &Entry| pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: entry.key.clone(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Default::default()
    };
    let put = |entry: &Entry| {
        let (key, value) = (entry.key.clone(), entry.value.clone());
        let put = pb::PutRequest { key, value, lease, ..Default::default() };
        pb::RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let compare = match guard {
        Guard::None => Vec::new(),
        Guard::KeysAreMissing => entries.iter().map(is_missing).collect(),
    };
    pb::TxnRequest { compare, success: entries.iter().map(put).collect(), failure: Vec::new() }
}

/// What an entry adds to a request, apart from its framing.
pub fn request_bytes(entry: &Entry, guard: Guard) -> usize {
    entry.value.len() + entry.key.len() * if guard == Guard::None { 1 } else { 2 }
}

/// Writes the entries, except those that fail the guard, for which it returns what the cluster has.
/// After a lost response, the retry finds the same values.
pub async fn write(
    client: &Client,
    entries: &[Entry],
    guard: Guard,
) -> Result<Vec<Found>, Failure> {
    let mut found = vec![Found::Nothing; entries.len()];
    let mut missing = entries.to_vec();
    while !missing.is_empty()
        && !rpc!(client, Idempotent, kv.txn(transaction(&missing, guard, 0)))?.succeeded
    {
        found = look_up(client, entries).await?;
        let pairs = entries.iter().zip(&found).filter(|(_, found)| **found == Found::Nothing);
        missing = pairs.map(|(entry, _)| entry.clone()).collect();
    }
    Ok(found)
}

async fn probe(client: &Client, entries: &[Entry], guard: Guard) -> Result<(), Failure> {
    // Servers choose positive IDs.
    let lease = rand::random_range(i64::MIN..0);
    match rpc!(client, Idempotent, kv.txn(transaction(entries, guard, lease))) {
        // `Other` is a module's rejection, which says nothing about the real value.
        Err(failure) if !matches!(failure.cause, Cause::LeaseNotFound | Cause::Other) => {
            Err(failure)
        }
        _ => Ok(()),
    }
}

/// Fails if the entry is too large for a request. Its value stays out of the server's log.
pub async fn check_size(client: &Client, entry: &Entry, guard: Guard) -> Result<(), Failure> {
    let blank = [Entry { value: vec![0; entry.value.len()].into(), ..entry.clone() }];
    let probed = retried(async || probe(client, &blank, guard).await).await;
    probed.map_err(|failure| if is_refusal(&failure) { entry.blame(failure) } else { failure })
}

/// The prefixes under which a put may call a module.
pub async fn possible_mounts(client: &Client) -> Result<Vec<String>, Failure> {
    match retried(async || rpc!(client, Read, module.list(ListModulesRequest {}))).await {
        Ok(listed) => Ok(listed.modules.into_iter().filter_map(|it| it.settings?.mount).collect()),
        Err(failure) if failure.is_unimplemented() => Ok(Vec::new()),
        Err(failure) if failure.cause == Cause::PermissionDenied => Ok(vec![String::new()]),
        Err(failure) => Err(failure),
    }
}

/// Fails if one of the entries is under a mount.
pub async fn check_mounts(
    client: &Client,
    entries: impl Iterator<Item = &Entry>,
    possible: &[String],
) -> Result<(), Failure> {
    let is_suspect =
        |entry: &&Entry| possible.iter().any(|it| entry.key.starts_with(it.as_bytes()));
    let blank = |entry: &Entry| Entry { value: Bytes::new(), ..entry.clone() };
    let suspects = Vec::from_iter(entries.filter(is_suspect).map(blank));
    if suspects.is_empty() {
        return Ok(());
    }
    probe(client, &suspects, Guard::None).await.map_err(|failure| match failure.cause {
        Cause::UnderMount => failure.map(|_| "a put under this mount would call a module".into()),
        _ => failure,
    })
}
