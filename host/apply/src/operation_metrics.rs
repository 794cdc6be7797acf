//! Counts operations for the metrics as etcd does: applied commands once per batch, and queries one
//! by one.
//!
//! Requests and responses are not fully decoded. Only the tags and lengths of their outer fields
//! are read, and malformed input is not counted.

use instar_metrics::metrics;
use instar_runtime::{Entry, Outcome};
use instar_storage::TableId;
use prost::Message;
use proto::etcdserverpb::LeaseGrantResponse;
use proto::instar::kv::LeaseExpiryProgress;

use super::fields::Fields;

/// Field numbers in `instar.kv.Request`.
pub(super) const ETCD: u32 = 1;
const RANGE_STREAM_STEP: u32 = 3;
const LEASE_EXPIRY: u32 = 6;
/// Field numbers in `etcdserverpb.InternalRaftRequest`.
const RANGE: u32 = 3;
const PUT: u32 = 4;
const DELETE_RANGE: u32 = 5;
const TXN: u32 = 6;
const LEASE_GRANT: u32 = 8;
const LEASE_REVOKE: u32 = 9;
/// Field number of `TxnResponse.responses`.
const TXN_RESPONSES: u32 = 3;
/// The deepest nesting of transactions that the machine accepts.
const TXN_DEPTH: u32 = 64;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Counts {
    ranges: u64,
    puts: u64,
    deletes: u64,
    txns: u64,
    granted: u64,
    revoked: u64,
}

impl Counts {
    fn add(&mut self, other: Counts) {
        self.ranges += other.ranges;
        self.puts += other.puts;
        self.deletes += other.deletes;
        // Like etcd, count a transaction only if the request has more than one operation.
        self.txns += u64::from(other.ranges + other.puts + other.deletes > 1);
        self.granted += other.granted;
        self.revoked += other.revoked;
    }

    /// Counts one request from its response. `keys` is the number of key rows that it wrote.
    fn of(request: &[u8], body: &[u8], keys: u64) -> Counts {
        let mut counts = Counts::default();
        match Fields(request).next() {
            Some((ETCD, inner)) => {
                for (kind, _) in Fields(inner) {
                    counts.count_etcd(kind, body, keys);
                }
            }
            Some((RANGE_STREAM_STEP, _)) => counts.ranges = 1,
            Some((LEASE_EXPIRY, _)) => {
                let progress = LeaseExpiryProgress::decode(body).unwrap_or_default();
                counts.revoked = u64::from(progress.handled);
                counts.deletes = keys;
            }
            _ => {}
        }
        counts
    }

    fn count_etcd(&mut self, kind: u32, body: &[u8], keys: u64) {
        match kind {
            RANGE => self.ranges += 1,
            PUT => self.puts += 1,
            DELETE_RANGE => self.deletes += 1,
            TXN => self.count_responses(body, TXN_DEPTH),
            LEASE_GRANT => {
                self.granted += 1;
                let granted = LeaseGrantResponse::decode(body).unwrap_or_default();
                metrics().leases.ttl_seconds.observe(granted.ttl as f64);
            }
            LEASE_REVOKE => {
                self.revoked += 1;
                self.deletes += keys;
            }
            _ => {}
        }
    }

    /// A transaction's response has one item for each executed operation.
    fn count_responses(&mut self, body: &[u8], depth: u32) {
        for (_, response) in Fields(body).filter(|(field, _)| *field == TXN_RESPONSES) {
            match Fields(response).next() {
                Some((1, _)) => self.ranges += 1,
                Some((2, _)) => self.puts += 1,
                Some((3, _)) => self.deletes += 1,
                Some((4, inner)) if depth > 0 => self.count_responses(inner, depth - 1),
                _ => {}
            }
        }
    }

    fn record(self) {
        let (operations, leases) = (&metrics().operations, &metrics().leases);
        for (counter, count) in [
            (&operations.ranges, self.ranges),
            (&operations.puts, self.puts),
            (&operations.deletes, self.deletes),
            (&operations.txns, self.txns),
            (&leases.granted, self.granted),
            (&leases.revoked, self.revoked),
        ] {
            if count > 0 {
                counter.inc_by(count);
            }
        }
    }
}

/// Counts an applied batch. `keys` is the id of the key table.
pub(crate) fn applied(commands: &[Entry], outcomes: &[Outcome], keys: Option<TableId>) {
    let mut counts = Counts::default();
    for (command, outcome) in commands.iter().zip(outcomes) {
        let Ok(body) = &outcome.response else { continue };
        let rows = keys.map_or(0, |keys| outcome.events.count_in(keys)) as u64;
        counts.add(Counts::of(&command.command, body, rows));
    }
    counts.record();
}

/// Counts a successful query.
pub fn count_query(request: &[u8], body: &[u8]) {
    let mut counts = Counts::default();
    counts.add(Counts::of(request, body, 0));
    counts.record();
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;
    use proto::etcdserverpb::response_op::Response;
    use proto::instar::kv;

    use super::*;

    fn etcd(request: pb::InternalRaftRequest) -> Vec<u8> {
        kv::Request { kind: Some(kv::request::Kind::Etcd(request)) }.encode_to_vec()
    }

    fn total(request: &[u8], body: &[u8], keys: u64) -> Counts {
        let mut total = Counts::default();
        total.add(Counts::of(request, body, keys));
        total
    }

    #[test]
    fn counts_match_etcd() {
        let none = Counts::default();
        let put = pb::InternalRaftRequest { put: Some(Default::default()), ..Default::default() };
        assert_eq!(total(&etcd(put), b"", 1), Counts { puts: 1, ..none });
        let revoke = pb::InternalRaftRequest {
            lease_revoke: Some(Default::default()),
            ..Default::default()
        };
        let revoked = Counts { deletes: 2, txns: 1, revoked: 1, ..none };
        assert_eq!(total(&etcd(revoke), b"", 2), revoked);

        let op = |response| pb::ResponseOp { response: Some(response) };
        let inner = pb::TxnResponse {
            responses: vec![op(Response::ResponseDeleteRange(Default::default()))],
            ..Default::default()
        };
        let body = pb::TxnResponse {
            succeeded: true,
            responses: vec![
                op(Response::ResponsePut(Default::default())),
                op(Response::ResponseRange(Default::default())),
                op(Response::ResponseTxn(inner)),
            ],
            ..Default::default()
        };
        let txn = pb::InternalRaftRequest { txn: Some(Default::default()), ..Default::default() };
        let counted = Counts { ranges: 1, puts: 1, deletes: 1, txns: 1, ..none };
        assert_eq!(total(&etcd(txn.clone()), &body.encode_to_vec(), 2), counted);
        assert_eq!(total(&etcd(txn), b"", 0), none, "a transaction that did nothing");
    }

    #[test]
    fn malformed_input_is_not_counted() {
        for bytes in [&b"\xff"[..], b"\x0a\x7f", b"\x0a\x02\x32", b"\x0b", b""] {
            assert_eq!(total(bytes, bytes, 0), Counts::default());
        }
    }
}
