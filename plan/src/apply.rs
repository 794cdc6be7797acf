//! Writes the parts of a checked plan, and stops at the first that fails.
//!
//! A transaction that is repeated after a lost response fails its guards, and then finds its keys as wanted.

use proto::etcdserverpb as pb;

use crate::check::Checked;
use crate::cluster::{APPLY, Cluster, TXN};
use crate::error::Error;
use crate::parts::{Parts, transaction};
use crate::plan::{Item, Plan};
use crate::read::{TXN_KEYS, look_up};

/// How far a plan has come. It is right at any moment, also after an error or an interruption.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    pub written: u64,
    /// Whether one more transaction may have taken effect.
    pub is_uncertain: bool,
}

impl Checked {
    pub async fn apply(
        &self,
        cluster: &impl Cluster,
        plan: &mut Plan,
        mut report: impl FnMut(Progress),
    ) -> Result<(), Error> {
        let (mut parts, mut written) = (Parts::default(), 0);
        while let Some(part) = parts.next(plan, &self.shape)? {
            let keys = part.len() as u64;
            report(Progress { written, is_uncertain: true });
            let result = self.write(cluster, part).await;
            let is_uncertain = match &result {
                Ok(()) | Err(Error::Changed(_)) => false,
                Err(Error::Call(error)) => error.refusal.is_none(),
                Err(_) => true,
            };
            written += if result.is_ok() { keys } else { 0 };
            report(Progress { written, is_uncertain });
            result?;
        }
        Ok(())
    }

    async fn write(&self, cluster: &impl Cluster, mut part: Vec<Item>) -> Result<(), Error> {
        let method = if self.is_instar { APPLY } else { TXN };
        while !part.is_empty() {
            let response: pb::TxnResponse = cluster.call(method, transaction(&part)).await?;
            if response.succeeded {
                break;
            }
            part = unwritten(cluster, part).await?;
        }
        Ok(())
    }
}

/// After a guard has failed, returns the items that are not as wanted, unless one of those has changed.
async fn unwritten(cluster: &impl Cluster, part: Vec<Item>) -> Result<Vec<Item>, Error> {
    let (guarded, mut rest): (Vec<_>, Vec<_>) =
        part.into_iter().partition(|item| item.guard.is_some());
    let (mut changed, mut done, mut untouched) = (Vec::new(), 0, 0);
    for items in guarded.chunks(TXN_KEYS) {
        let keys = Vec::from_iter(items.iter().map(|item| item.key.clone()));
        let found = look_up(cluster, &keys, 0).await.map_err(|error| match error {
            // The write's outcome is still unknown.
            Error::Call(error) => Error::Refused { key: keys[0].clone(), error },
            error => error,
        });
        for (item, current) in items.iter().zip(found?) {
            if Some(current.as_ref().map_or(0, |it| it.mod_revision)) == item.guard {
                untouched += 1;
                rest.push(item.clone());
            } else if item.is_done(current.as_ref()) {
                done += 1;
            } else {
                changed.push(item.key.clone());
            }
        }
    }
    match (changed.is_empty(), done, untouched) {
        (true, ..) => Ok(rest),
        (false, 1.., 0) => Err(Error::ChangedAfterwards(changed)),
        (false, ..) => Err(Error::Changed(changed)),
    }
}
