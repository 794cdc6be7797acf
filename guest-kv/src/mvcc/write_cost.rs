//! Estimates the cost of a write for the host's scheduler. A small request can be expensive, such
//! as a delete of a large range, so the request's size is not enough.
//!
//! One unit is the cost of one byte of a large put. An estimate affects only scheduling, never the
//! result of a request.
//!
//! Invariant: an estimate takes a bounded number of searches, whatever the request and the store.

use std::ops::ControlFlow;

use crate::mvcc::state::State;
use crate::mvcc::usage::row_bytes;
use crate::mvcc::{attachments, deferred, listing, txn};
use crate::tables::{ATTACHED, CURRENT, Tables};
use crate::wire::request::{Op, Request, Span};

const SCANNED_KEY: u64 = 256;
const READ_ROW: u64 = 512;
const READ_BYTE: u64 = 2;
const DELETED_KEY: u64 = 2 << 10;
/// The rows of a span whose sizes stand for all of them.
const SAMPLED_ROWS: u32 = 8;
/// A request with more parts gets the highest estimate.
const PARTS_MAX: usize = 512;
/// A write of this cost already runs alone.
const COST_MAX: u64 = 64 << 20;

/// What a write does with rows that exist.
enum Part<'a> {
    ScanIndex(Span<'a>),
    ReadRows(Span<'a>),
    /// A range in a transaction, which is deferred if it is large.
    List(Span<'a>),
    Delete(Span<'a>),
    Revoke(i64),
}

/// Whether the cost of a request depends on the stored rows, so that it needs an estimate. This is
/// false for the transactions that Kubernetes sends.
pub fn depends_on_rows(request: &Request<'_>) -> bool {
    !parts(request).is_empty()
}

pub fn estimate<T: Tables>(tables: &T, view: &State, request: &Request<'_>) -> u64 {
    let parts = parts(request);
    if parts.len() > PARTS_MAX {
        return COST_MAX;
    }
    let keys = |span: Span<'_>| span.end.map_or(1, |end| tables.count(CURRENT, span.key, end));
    let cost = |part| match part {
        Part::ScanIndex(span) => keys(span) * SCANNED_KEY,
        Part::ReadRows(span) => {
            keys(span) * (READ_ROW + READ_BYTE * mean_bytes(tables, view, span))
        }
        Part::List(span) => keys(span).min(deferred::KEYS) * SCANNED_KEY,
        Part::Delete(span) => keys(span) * DELETED_KEY,
        Part::Revoke(id) => {
            let (start, end) = attachments::span(id);
            tables.count(ATTACHED, &start, &end) * DELETED_KEY
        }
    };
    let mut sum = 0u64;
    for part in parts {
        sum = sum.saturating_add(cost(part));
        if sum >= COST_MAX {
            return COST_MAX;
        }
    }
    sum
}

fn parts<'a>(request: &Request<'a>) -> Vec<Part<'a>> {
    let mut parts = Vec::new();
    match request {
        Request::Put(put) => parts.extend(part_of(&Op::Put(*put))),
        Request::DeleteRange(delete) => parts.extend(part_of(&Op::DeleteRange(*delete))),
        Request::LeaseRevoke(id) => parts.push(Part::Revoke(*id)),
        Request::Txn(txns) => {
            for compare in txns.all().flat_map(|txn| &txn.compares) {
                if txn::needs_rows(compare) {
                    parts.push(Part::ReadRows(compare.span()));
                } else if !compare.range_end.is_empty() {
                    parts.push(Part::ScanIndex(compare.span()));
                }
            }
            parts.extend(txns.operations().filter_map(part_of).take(PARTS_MAX + 1));
        }
        _ => {}
    }
    parts
}

fn part_of<'a>(operation: &Op<'a>) -> Option<Part<'a>> {
    match operation {
        Op::Put(put) if put.ignore_value => Some(Part::ReadRows(Span { key: put.key, end: None })),
        Op::DeleteRange(it) if !it.range_end.is_empty() => Some(Part::Delete(it.span())),
        Op::Range(range) if !range.range_end.is_empty() => Some(Part::List(range.span())),
        _ => None,
    }
}

fn mean_bytes<T: Tables>(tables: &T, view: &State, span: Span<'_>) -> u64 {
    let (mut rows, mut bytes) = (0, 0);
    let _ = listing::visit(tables, view, span, view.end(), SAMPLED_ROWS, &mut |_, entry| {
        rows += 1;
        bytes += row_bytes(tables, entry.row_key());
        if rows < SAMPLED_ROWS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    bytes / u64::from(rows.max(1))
}
