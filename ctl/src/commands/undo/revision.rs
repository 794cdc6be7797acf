//! Plans the revert of one revision. A key that a later revision has changed is skipped.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;

use super::change::Change;
use super::plan::Plan;
use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::past_events::{self, End, Span, check_revision};
use crate::commands::support::reads::{get, pairs};
use crate::commands::support::spool::Spool;
use crate::failure::{Cause, Failure};

/// The size of the keys that are compared with the later history at once.
const GROUP_BYTES: usize = 32 << 20;
/// What a key takes in memory besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 256;

pub async fn plan(plan: &mut Plan<'_>, spans: &[Span], revision: i64) -> Result<(), Failure> {
    let client = plan.client;
    for span in spans {
        check_revision(client, span, revision - 1).await?;
        let latest = check_revision(client, span, revision).await?;
        let mut keys = Spool::new()?;
        let add =
            |event: past_events::Event| keys.push(&Change { key: event.key, ..Change::default() });
        complete(past_events::read(client, span.clone(), revision..=revision, add).await?)?;
        let mut keys = keys.finish()?;
        loop {
            let mut group = Vec::new();
            let mut bytes = 0;
            while bytes < GROUP_BYTES
                && let Some(batch) = keys.batch(plan.batch_keys)?
            {
                bytes += batch.iter().map(|it| it.key.len() + KEY_OVERHEAD_BYTES).sum::<usize>();
                group.push(Vec::from_iter(batch.into_iter().map(|it| it.key)));
            }
            if group.is_empty() {
                break;
            }
            let deleted = deleted_later(client, &group, revision, latest).await?;
            for batch in group {
                plan_batch(plan, batch, revision, &deleted).await?;
            }
        }
    }
    Ok(())
}

fn complete(end: End) -> Result<(), Failure> {
    let End::Compacted(_) = end else { return Ok(()) };
    let message = "required revision has been compacted";
    Err(Failure { cause: Cause::Compacted, ..Failure::error(message) })
}

/// An absent key has no `mod_revision`, so only the history shows that it has changed since.
async fn deleted_later(
    client: &Client,
    group: &[Vec<Bytes>],
    revision: i64,
    latest: i64,
) -> Result<HashSet<Bytes>, Failure> {
    let mut keys: HashMap<&[u8], bool> =
        group.iter().flatten().map(|it| (&it[..], false)).collect();
    let (first, last) = (keys.keys().min(), keys.keys().max());
    let [first, last] = [first, last].map(|key| key.copied().unwrap_or_default());
    let span = (Bytes::copy_from_slice(first), [last, b"\0"].concat().into());
    let mark = |event: past_events::Event| {
        let is_later_delete = event.is_delete && event.revision > revision;
        keys.get_mut(&event.key[..]).into_iter().for_each(|it| *it |= is_later_delete);
        Ok(())
    };
    // Not from the next revision, which a new history may have skipped.
    complete(past_events::read(client, span, revision..=latest, mark).await?)?;
    Ok(group.iter().flatten().filter(|key| keys[&key[..]]).cloned().collect())
}

async fn plan_batch(
    plan: &mut Plan<'_>,
    keys: Vec<Bytes>,
    revision: i64,
    deleted_later: &HashSet<Bytes>,
) -> Result<(), Failure> {
    let before = read(plan.client, &keys, revision - 1);
    let now = read(plan.client, &keys, 0);
    let (before, now) = tokio::try_join!(before, now)?;
    for ((key, wanted), current) in keys.into_iter().zip(before).zip(now) {
        let has_changed = match &current {
            Some(current) => current.mod_revision != revision,
            None => deleted_later.contains(&key),
        };
        plan.add(key, wanted, current, has_changed).await?;
    }
    Ok(())
}

/// Reads keys at a revision, or for 0 the latest.
pub async fn read(
    client: &Client,
    keys: &[Bytes],
    revision: i64,
) -> Result<Vec<Option<KeyValue>>, Failure> {
    let success = keys.iter().map(|key| get(key, revision)).collect();
    let request = pb::TxnRequest { success, ..Default::default() };
    pairs(rpc!(client, Read, kv.txn(request))?, keys.len())
}
