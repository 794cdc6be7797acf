//! Merges permissions into the set of key intervals that they allow, for reading or for writing.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use crate::wire::auth::Permission;
use crate::wire::request::Span;

pub const READ_WRITE: i32 = 2;

/// The values are those of authpb.Permission.Type.
#[derive(Debug, Clone, Copy)]
pub enum Access {
    Read = 0,
    Write = 1,
}

/// Intervals of keys that neither overlap nor touch, as start -> exclusive end (empty if unbounded).
#[derive(Debug, Default)]
pub struct Intervals(BTreeMap<Vec<u8>, Vec<u8>>);

impl Intervals {
    /// Adds the keys of a permission, if it allows this access.
    pub fn permit(&mut self, permission: &Permission<'_>, access: Access) {
        let end = match Span::new(permission.key, permission.range_end).end {
            None => [permission.key, &[0]].concat(),
            Some(end) => end.to_vec(),
        };
        // Old etcd versions accepted ranges with an empty start key, which never granted anything.
        let has_keys = !permission.key.is_empty() && is_before(permission.key, &end);
        if has_keys && [access as i32, READ_WRITE].contains(&permission.kind) {
            self.add(permission.key.to_vec(), end);
        }
    }

    pub fn add(&mut self, mut start: Vec<u8>, mut end: Vec<u8>) {
        // Each turn absorbs the last interval that begins at or before the end, while it reaches this one.
        loop {
            let limit = if end.is_empty() { Unbounded } else { Included(&end[..]) };
            let last = self.0.range::<[u8], _>((Unbounded, limit)).next_back();
            let touching = last.filter(|(_, its_end)| its_end.is_empty() || **its_end >= start);
            let Some(its_start) = touching.map(|(its_start, _)| its_start.clone()) else { break };
            let its_end = self.0.remove(&its_start).expect("it was just found");
            if !end.is_empty() && is_before(&end, &its_end) {
                end = its_end;
            }
            start = start.min(its_start);
        }
        self.0.insert(start, end);
    }

    pub fn into_pairs(self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.0.into_iter()
    }

    /// Returns the end of the interval that contains all of `span`, or `None` if no interval does.
    pub fn cover(&self, span: Span<'_>) -> Option<&[u8]> {
        let (_, end) = self.0.range::<[u8], _>((Unbounded, Included(span.key))).next_back()?;
        let has_rest = match span.end {
            None => true,
            Some(last) => end.is_empty() || (!last.is_empty() && last <= &end[..]),
        };
        (is_before(span.key, end) && has_rest).then_some(end)
    }
}

pub fn is_before(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}
