//! Writes a plan in guarded transactions. One that is retried after a lost response finds its keys
//! as wanted, and writes nothing.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;

use super::change::{Change, Changes};
use super::report::{Report, Skip};
use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::reads::{get, pairs};
use crate::failure::{Cause, Failure};

pub async fn all(
    client: &Client,
    mut changes: Changes,
    batch_keys: usize,
    report: &mut Report,
) -> Result<(), Failure> {
    while let Some(batch) = changes.batch(batch_keys)? {
        // The next one is last.
        let mut batches = vec![batch];
        while let Some(mut batch) = batches.pop() {
            match rpc!(client, Idempotent, kv.txn(transaction(&batch))) {
                Ok(response) if response.succeeded => report.wrote(batch.len()),
                Ok(response) => batches.extend(without_conflicts(batch, response, report)?),
                Err(failure) => match (cause_in_one_key(&failure).ok_or(failure)?, &batch[..]) {
                    (skip, [change]) => report.skip(change, skip)?,
                    _ => batches.extend([batch.split_off(batch.len() / 2), batch]),
                },
            }
        }
    }
    Ok(())
}

/// The errors that skip a key. Any other, such as a module's rejection, ends the undo.
fn cause_in_one_key(failure: &Failure) -> Option<Skip> {
    match failure.cause {
        Cause::LeaseNotFound => Some(Skip::LeaseGone),
        Cause::TooLarge => Some(Skip::TooLarge),
        _ => None,
    }
}

/// Reports the keys that failed their guards, and returns the others if there are any.
fn without_conflicts(
    batch: Vec<Change>,
    response: pb::TxnResponse,
    report: &mut Report,
) -> Result<Option<Vec<Change>>, Failure> {
    let count = batch.len();
    let mut rest = Vec::new();
    for (change, current) in batch.into_iter().zip(pairs(response, count)?) {
        if current.as_ref().map_or(0, |it| it.mod_revision) == change.guard {
            rest.push(change);
        } else if change.is_done(current.as_ref()) {
            report.wrote(1);
        } else {
            report.skip(&change, Skip::ChangedAfterPlan)?;
        }
    }
    if rest.len() == count {
        return Err(Failure::error("the server refused a transaction whose guards all hold"));
    }
    Ok(Some(rest).filter(|rest| !rest.is_empty()))
}

fn transaction(batch: &[Change]) -> pb::TxnRequest {
    let guard = |change: &Change| pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: change.key.clone(),
        target_union: Some(TargetUnion::ModRevision(change.guard)),
        ..Default::default()
    };
    let write = |change: &Change| {
        let Change { key, value, lease, .. } = change.clone();
        let request = match value {
            Some(value) => {
                Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
            }
            None => {
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
            }
        };
        pb::RequestOp { request: Some(request) }
    };
    pb::TxnRequest {
        compare: batch.iter().map(guard).collect(),
        success: batch.iter().map(write).collect(),
        failure: batch.iter().map(|change| get(&change.key, 0)).collect(),
    }
}
