//! Checks the deletes of a request against a rule. A check that fails returns the explanation.

use common::{Budget, single_key_range, values_in};
use instar_sdk::Operation;
use instar_sdk::kv::{self, KeyValue, Refusal};

use crate::Request;
use crate::rule::Rule;

/// The most keys that a rule reads for one request: the highest `max_delete`, and the most keys
/// that `cel_delete` is evaluated for.
pub const CHECKED_KEYS: u32 = 10_000;
/// The most keys that the host returns at once.
const READ_KEYS: u32 = 1_000;
/// Values that are read at once.
pub const READ_VALUES: u32 = 8;
/// The host splits a revocation after this many keys, or keys of this size.
const REVOKED_AT_ONCE: (usize, usize) = (1_000, 1 << 20);

impl Rule {
    /// Checks all deletes of a request together, so that splitting a range does not avoid a limit.
    pub fn check_deletes(
        &self,
        request: Request<'_>,
        operations: &[Operation],
    ) -> Result<(), String> {
        let (mut counted, mut evaluated) = (0, 0);
        for operation in operations {
            let Operation::Delete { key, range_end } = operation else { continue };
            let single = || [key, &[0][..]].concat();
            let Some((start, end)) = self.covered(key, range_end.clone().unwrap_or_else(single))
            else {
                continue;
            };
            if self.is_immutable
                && let Some(first) = self.keys(&start, &end, 1)?.first()
            {
                return Err(self.immutable(&first.key));
            }
            if let (Some(limit), Some(_)) = (self.max_delete, range_end) {
                counted += self.count(start.clone(), &end, limit + 1 - counted)?;
                if counted > limit {
                    return Err(self.too_many(limit));
                }
            }
            if self.cel_delete.is_none() {
                continue;
            }
            for stored in values_in(start, end, READ_VALUES) {
                let stored = stored.map_err(|refusal| self.beyond_grant(refusal))?;
                evaluated += 1;
                if evaluated > CHECKED_KEYS {
                    let reason =
                        format!("a request may delete at most {CHECKED_KEYS} checked keys");
                    return Err(self.undecided(reason));
                }
                self.check_delete(request, &stored.key, &stored.value)?;
            }
        }
        self.max_delete.map_or(Ok(()), |limit| self.count_rest_of_lease(operations, limit))
    }

    /// A large lease's keys come in pages, and `admit` remembers nothing. On a full page, this
    /// therefore counts the keys of the later ones too.
    fn count_rest_of_lease(&self, operations: &[Operation], limit: u32) -> Result<(), String> {
        let keys: Option<Vec<_>> = operations.iter().map(single_key_range).collect();
        let keys = keys.unwrap_or_default();
        let bytes: usize = keys.iter().map(|key| key.len()).sum();
        let is_full = keys.len() >= REVOKED_AT_ONCE.0 || bytes >= REVOKED_AT_ONCE.1;
        let (Some(last), true) = (keys.last(), is_full) else { return Ok(()) };
        // Keys are in order, so no later page has any under the prefix unless this one ends there.
        let stored = kv::get(last).map_err(|refusal| self.beyond_grant(refusal))?;
        let Some(KeyValue { lease, .. }) =
            stored.filter(|it| it.lease != 0 && it.key.starts_with(&self.prefix))
        else {
            return Ok(());
        };
        let mut counted = keys.iter().filter(|key| key.starts_with(&self.prefix)).count();
        let budget = Budget::start();
        for stored in common::values(&self.prefix, last, READ_VALUES) {
            counted += usize::from(stored.map_err(|it| self.beyond_grant(it))?.lease == lease);
            if counted > limit as usize {
                return Err(self.too_many(limit));
            }
            if budget.is_used() {
                return Err(self.undecided("the lease has too many keys to count".to_owned()));
            }
        }
        Ok(())
    }

    fn too_many(&self, limit: u32) -> String {
        self.violated(format!("a request may delete at most {limit} keys by range or by lease"))
    }

    fn beyond_grant(&self, _: Refusal) -> String {
        self.undecided("the range extends beyond a grant, so it cannot be checked".to_owned())
    }

    /// The part of a range that lies under the rule's prefix. An empty end means no upper bound.
    fn covered(&self, start: &[u8], end: Vec<u8>) -> Option<(Vec<u8>, Vec<u8>)> {
        let start = start.max(&self.prefix).to_vec();
        let ends = [end, kv::behind(&self.prefix)];
        let end = ends.into_iter().filter(|end| !end.is_empty()).min().unwrap_or_default();
        (end.is_empty() || start < end).then_some((start, end))
    }

    /// Counts the keys of a range, up to `limit`.
    fn count(&self, mut start: Vec<u8>, end: &[u8], limit: u32) -> Result<u32, String> {
        let mut counted = 0;
        while counted < limit && (end.is_empty() || *start < *end) {
            let keys = self.keys(&start, end, (limit - counted).min(READ_KEYS))?;
            let Some(last) = keys.last() else { break };
            start = [&last.key, &[0][..]].concat();
            counted += keys.len() as u32;
        }
        Ok(counted)
    }

    fn keys(&self, start: &[u8], end: &[u8], limit: u32) -> Result<Vec<KeyValue>, String> {
        kv::range_keys(start, end, limit).map_err(|refusal| self.beyond_grant(refusal))
    }
}
