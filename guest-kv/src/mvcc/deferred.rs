//! The reads of a command: the ranges of a transaction that writes, and the previous values of a
//! delete.
//!
//! Every member applies a command while all other writes wait, but only one member responds. Large
//! reads are therefore *deferred*: the response holds a query in their place, and the member that
//! responds runs it (see "Compact outcomes" in `wit/README.md`). The query reads at the position of
//! the operation within the command's revision, so it sees the command's earlier writes and not its
//! later ones.
//!
//! Invariant: a deferred read yields the same bytes as one that is not deferred.

use std::ops::ControlFlow;

use crate::mvcc::range::{self, Buffer, Purpose, RangeResult};
use crate::mvcc::revision::Revision;
use crate::mvcc::state::State;
use crate::rejection::Rejection;
use crate::tables::{Answer, CURRENT, KEY, Tables};
use crate::wire::request::{Range, TARGET_VALUE};
use crate::wire::{self, Content, Fields, Malformed};

/// Once the reads of one command span more than `KEYS` keys, or have returned `BYTES` bytes,
/// further reads are deferred. Reading either amount takes under a millisecond.
pub const KEYS: u64 = 1000;
const BYTES: usize = 256 << 10;

/// The field of a response that holds a deferred read, and the only field of its query.
const FIELD: u32 = 1000;
/// The encoded tag of that field.
const TAG: [u8; 2] = [0xc2, 0x3e];

/// One read of a command.
#[derive(Debug, Clone, Copy)]
pub struct Read<'a> {
    pub range: Range<'a>,
    pub at: Revision,
    /// Whether it yields the `prev_kvs` of a delete, and not the fields of a RangeResponse.
    pub is_previous: bool,
}

impl<'a> Read<'a> {
    /// Whether `query` is that of a deferred read. A client cannot send one, because the host puts
    /// each client request into another field.
    pub fn is_query(query: &[u8]) -> bool {
        query.starts_with(&TAG)
    }

    fn parse(query: &'a [u8]) -> Result<Self, Malformed> {
        let Some((FIELD, Content::Bytes(message))) = Fields::new(query).next()? else {
            return Err(Malformed);
        };
        let at = Revision { main: 0, sub: 0 };
        let mut read = Read { range: Range::default(), at, is_previous: false };
        let mut fields = Fields::new(message);
        while let Some((number, content)) = fields.next()? {
            match (number, content) {
                (1, Content::Bytes(range)) => read.range.merge(range)?,
                (2, content) => content.int64(&mut read.at.main),
                (3, content) => content.int64(&mut read.at.sub),
                (4, content) => content.boolean(&mut read.is_previous),
                _ => {}
            }
        }
        if read.at.main > 0 && read.at.sub >= 0 { Ok(read) } else { Err(Malformed) }
    }

    fn query(&self) -> Vec<u8> {
        let (mut message, mut query) = (Vec::new(), Vec::new());
        wire::put_message(&mut message, 1, &self.range.encode());
        wire::put_int64(&mut message, 2, self.at.main);
        wire::put_int64(&mut message, 3, self.at.sub);
        wire::put_bool(&mut message, 4, self.is_previous);
        wire::put_message(&mut query, FIELD, &message);
        query
    }

    /// Appends the rows. Returns the fields that follow them.
    fn rows<T: Tables>(&self, tables: &T, answer: &mut impl Answer, view: &State) -> RangeResult {
        if self.is_previous {
            range::previous(tables, answer, view, self.range.span(), self.at);
            return RangeResult::default();
        }
        range::range_at(tables, answer, view, (&self.range, self.at), Purpose::Response)
    }
}

/// Serves the query of a deferred read.
pub fn query<T: Tables>(
    tables: &T,
    answer: &mut impl Answer,
    view: &State,
    query: &[u8],
) -> Result<(), Rejection> {
    let mut read = Read::parse(query).map_err(|_| Rejection::malformed())?;
    range::resolve(tables, view, read.at.main)?;
    let end = Revision::end_of(read.at.main);
    let mut has_later_changes = false;
    tables.scan(KEY, &read.at.key(), &end.key(), 1, &mut |_, _| {
        has_later_changes = true;
        ControlFlow::Break(())
    });
    // A compaction at a revision keeps only what is visible at its end.
    if !read.at.is_end() && read.at.main == view.compacted {
        return Err(Rejection::compacted());
    }
    if !has_later_changes {
        // Faster, if that revision is still the newest.
        read.at = end;
    }
    read.rows(tables, answer, view).append_to(answer);
    Ok(())
}

/// Counts the keys and bytes that one command has read, to decide which reads to defer.
#[derive(Default)]
pub struct Reads {
    keys: u64,
    bytes: usize,
    has_deferred: bool,
}

impl Reads {
    /// Appends the result of a read or, if the read is deferred, its query. `view` is the state
    /// after the command's earlier operations.
    pub fn append<T: Tables>(&mut self, tables: &T, view: &State, read: Read, out: &mut Vec<u8>) {
        let may_defer = tables.has_compact_outcomes();
        if !may_defer || self.is_small(tables, &read.range) {
            let room = if may_defer { BYTES.saturating_sub(self.bytes) } else { usize::MAX };
            // The command has no later changes yet.
            let now = Read { at: Revision::end_of(read.at.main), ..read };
            let start = out.len();
            let mut buffer = Buffer::with_room(tables, out, room);
            let found = now.rows(tables, &mut buffer, view);
            let is_truncated = buffer.is_truncated;
            self.bytes += out.len() - start;
            if !is_truncated {
                return found.append_to(&mut Buffer::new(tables, out));
            }
            out.truncate(start);
        }
        wire::put_message(out, FIELD, &read.query());
        self.has_deferred = true;
    }

    /// Whether the index shows that a range takes little work, apart from the rows that it returns.
    fn is_small<T: Tables>(&mut self, tables: &T, range: &Range<'_>) -> bool {
        // Sorting reads values that are not returned.
        if range.sort_target == TARGET_VALUE {
            return false;
        }
        let Some(end) = range.span().end else { return true };
        // The index does not show how much history a span has.
        if range.revision > 0 || self.keys > KEYS {
            return false;
        }
        self.keys += tables.count(CURRENT, range.key, end);
        self.keys <= KEYS
    }

    /// Marks the body of a response that has deferred reads.
    pub fn mark(&self, body: Vec<u8>) -> Vec<u8> {
        if self.has_deferred { [&TAG[..], &[0], &body].concat() } else { body }
    }
}
