//! Revisions relative to a server's latest or compacted revision.
//!
//! Until a request is sent, it encodes them as offsets from two base values that no server reaches.

use std::collections::BTreeSet;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;

use super::Call;
use super::generator::deletes_range;

/// A revision of `LATEST + n` means n after (or before, if negative) the latest revision.
pub const LATEST: i64 = 1 << 40;
/// Like `LATEST`, relative to the revision of the last compaction.
pub const COMPACTED: i64 = 1 << 41;
/// The maximum offset from a base.
const OFFSET_MAX: i64 = 1 << 20;

/// The server state that relative revisions are resolved against.
#[derive(Clone, Default, Debug)]
pub struct RevisionState {
    pub latest: i64,
    pub compacted: i64,
    /// The revisions of all compactions.
    pub compactions: BTreeSet<i64>,
    /// Whether etcd may still be working on the last compaction.
    pub is_compacting: bool,
    /// Whether etcd has certainly stored the hash of the last compaction. It does so at the end,
    /// and only if the previous compaction had finished before this one began.
    pub has_compaction_hash: bool,
    /// Revisions that may have deleted and recreated a key.
    pub recreations: BTreeSet<i64>,
}

impl RevisionState {
    fn absolute(&self, revision: &mut i64) {
        for (base, known) in [(LATEST, self.latest), (COMPACTED, self.compacted)] {
            let offset = revision.wrapping_sub(base);
            if (-OFFSET_MAX..=OFFSET_MAX).contains(&offset) {
                *revision = known + offset;
                return;
            }
        }
    }

    /// The request with its revisions made absolute.
    pub fn resolve(&self, call: &Call) -> Call {
        let mut call = call.clone();
        match &mut call {
            Call::As(_, call) => **call = self.resolve(call),
            Call::Range(range) | Call::RangeStream(range) => self.range(range),
            Call::Txn(txn) => self.txn(txn),
            Call::Compact(compact) => {
                self.absolute(&mut compact.revision);
                // A compaction at 0 would make etcd cache a hash for revision 0, which HashKV uses
                // to mean the latest revision. One at a recreation would remove a live key in etcd
                // (see below for both).
                while compact.revision == 0 || self.recreations.contains(&compact.revision) {
                    compact.revision -= 1;
                }
            }
            Call::HashKv(hash) => {
                self.absolute(&mut hash.revision);
                // Until it restarts, etcd caches the hashes from its last ten compactions, and
                // returns them even for a compacted revision. Instar keeps only the last one.
                let is_kept = hash.revision == self.compacted && self.has_compaction_hash;
                if self.compactions.contains(&hash.revision) && !is_kept {
                    hash.revision = 0;
                }
                // etcd treats a key that was deleted and recreated at the hashed revision as
                // deleted. That affects which rows from before the last compaction it hashes. etcd
                // intends to reject such transactions.
                let hashed = if hash.revision == 0 { self.latest } else { hash.revision };
                if self.recreations.contains(&hashed) {
                    hash.revision = self.latest + 1;
                }
            }
            _ => {}
        }
        call
    }

    fn range(&self, range: &mut pb::RangeRequest) {
        self.absolute(&mut range.revision);
        self.absolute(&mut range.min_mod_revision);
        self.absolute(&mut range.max_mod_revision);
        self.absolute(&mut range.min_create_revision);
        self.absolute(&mut range.max_create_revision);
    }

    fn txn(&self, txn: &mut pb::TxnRequest) {
        for compare in &mut txn.compare {
            match &mut compare.target_union {
                Some(
                    TargetUnion::CreateRevision(revision) | TargetUnion::ModRevision(revision),
                ) => {
                    self.absolute(revision);
                }
                _ => {}
            }
        }
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(Request::RequestRange(range)) => self.range(range),
                Some(Request::RequestTxn(txn)) => self.txn(txn),
                _ => {}
            }
        }
    }

    /// Updates the state from a request and the revision in its response.
    pub fn update(&mut self, sent: &Call, revision: Option<i64>) {
        let Some(revision) = revision else { return };
        self.latest = self.latest.max(revision);
        match sent.inner() {
            Call::Compact(compact) => {
                self.compacted = compact.revision;
                self.compactions.insert(compact.revision);
                self.has_compaction_hash = compact.physical && !self.is_compacting;
                self.is_compacting = !compact.physical;
            }
            Call::Txn(txn) if deletes_range(txn) => drop(self.recreations.insert(revision)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stepping back from a recreation at revision 1 must not end at 0.
    #[test]
    fn compaction_is_never_at_revision_zero() {
        let known = RevisionState { latest: 1, recreations: [1].into(), ..Default::default() };
        for revision in [0, 1] {
            let call = Call::Compact(pb::CompactionRequest { revision, physical: false });
            let Call::Compact(sent) = known.resolve(&call) else { panic!("expected Compact") };
            assert_eq!(sent.revision, -1);
        }
    }

    #[test]
    fn only_relative_revisions_are_resolved() {
        let known = RevisionState { latest: 70, compacted: 30, ..Default::default() };
        let resolved = |revision| {
            let call = Call::HashKv(pb::HashKvRequest { revision });
            let Call::HashKv(hash) = known.resolve(&call) else { panic!("expected HashKv") };
            hash.revision
        };
        assert_eq!(resolved(LATEST - 5), 65);
        assert_eq!(resolved(COMPACTED + 1), 31);
        for absolute in [0, -1, 12, i64::MAX, i64::MIN] {
            assert_eq!(resolved(absolute), absolute);
        }
    }
}
