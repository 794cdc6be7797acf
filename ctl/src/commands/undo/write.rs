//! Writes a plan in guarded transactions. One that is retried after a lost response finds its keys
//! as wanted, and writes nothing.
//!
//! A quota may have room for the puts only after the plan's deletes. Puts that it refuses are therefore tried
//! once more at the end.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use tonic::Code;

use super::change::{Change, Changes};
use super::report::{Report, Skip};
use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::reads::{get, pairs};
use crate::commands::support::spool::Spool;
use crate::failure::{Cause, Failure};

pub async fn all(
    client: &Client,
    changes: Changes,
    batch_keys: usize,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut postponed = Spool::new()?;
    let has_deletes = report.has_deletes();
    write(client, changes, batch_keys, report, has_deletes.then_some(&mut postponed)).await?;
    write(client, postponed.finish()?, batch_keys, report, None).await
}

/// Without `postponed`, a quota's refusal ends the undo.
async fn write(
    client: &Client,
    mut changes: Changes,
    batch_keys: usize,
    report: &mut Report,
    mut postponed: Option<&mut Spool<Change>>,
) -> Result<(), Failure> {
    let mut has_postponed = false;
    while let Some(batch) = changes.batch(batch_keys)? {
        // The next one is last.
        let mut batches = vec![batch];
        while let Some(mut batch) = batches.pop() {
            match rpc!(client, Idempotent, kv.txn(transaction(&batch))) {
                Ok(response) if response.succeeded => report.wrote(batch.len()),
                Ok(response) => batches.extend(without_conflicts(batch, response, report)?),
                Err(failure)
                    if is_over_quota(&failure)
                        && batch.iter().any(|change| change.value.is_some())
                        && let Some(postponed) = &mut postponed =>
                {
                    if !std::mem::replace(&mut has_postponed, true) {
                        report.postponed(&failure.message);
                    }
                    let (puts, deletes): (Vec<_>, _) =
                        batch.into_iter().partition(|change| change.value.is_some());
                    puts.iter().try_for_each(|put| postponed.push(put))?;
                    batches.extend(Some(deletes).filter(|deletes| !deletes.is_empty()));
                }
                Err(failure) => match (cause_in_one_key(&failure).ok_or(failure)?, &batch[..]) {
                    (skip, [change]) => report.skip(change, skip)?,
                    _ => batches.extend([batch.split_off(batch.len() / 2), batch]),
                },
            }
        }
    }
    Ok(())
}

/// The database's own quota is left out, because a delete frees none of it.
fn is_over_quota(failure: &Failure) -> bool {
    let is_exhausted = failure.grpc_code == Some(Code::ResourceExhausted);
    failure.cause == Cause::OverQuota || is_exhausted && failure.cause == Cause::Other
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
        return Err(Failure::error(
            "a transaction's comparisons failed, although none of its keys has changed",
        ));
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
