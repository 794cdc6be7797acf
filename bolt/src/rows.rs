//! Iterates over a tree in key order, holding one page per level in memory.
//!
//! Each page is validated on entry: its ID and type, that it was not visited before, that its
//! elements fit, and that its keys ascend within the bounds set by the parent branch.

use crate::DEPTH_MAX;
use crate::error::{Damage, ReadError};
use crate::page::{
    ELEMENT_BYTES, HEADER_BYTES, Header, Kind, LeafElement, branch_element, check_contiguous,
    leaf_element, u16_at,
};
use crate::reader::{Database, VisitedPages};
use crate::source::Source;

const EXPECTED_TYPE: &str = "a branch or a leaf";

/// The root of a tree: its own page, or inline in the leaf that holds the bucket.
#[derive(Clone, Debug)]
pub(crate) enum Root {
    Page(u64),
    Inline { page: u64, bytes: Vec<u8> },
}

/// An iterator over the rows of one bucket.
pub struct Rows<'a, S> {
    database: &'a Database<S>,
    visited: VisitedPages,
    /// The branch pages above the leaf, from the root down.
    branches: Vec<PageCursor>,
    leaf: PageCursor,
    /// The last key of the leaf.
    last: Vec<u8>,
}

/// A page and the index of its next element.
#[derive(Default)]
struct PageCursor {
    /// The page ID. An inline page uses the ID of the page that contains it.
    id: u64,
    bytes: Vec<u8>,
    count: usize,
    next: usize,
    /// The exclusive upper bound for this page's keys, if any.
    upper_bound: Option<Vec<u8>>,
}

/// A leaf element and its location.
pub(crate) struct Step<'a> {
    pub page: u64,
    pub at: usize,
    pub element: LeafElement<'a>,
}

impl<'a, S: Source> Rows<'a, S> {
    pub(crate) fn new(
        database: &'a Database<S>,
        root: Root,
        visited: VisitedPages,
    ) -> Result<Self, ReadError> {
        let leaf = PageCursor::default();
        let mut rows = Self { database, visited, branches: Vec::new(), leaf, last: Vec::new() };
        match root {
            Root::Page(id) => rows.enter(id, None, None)?,
            Root::Inline { page, bytes } => rows.enter_inline(page, bytes)?,
        }
        Ok(rows)
    }

    /// Returns the next key and value.
    #[allow(
        clippy::should_implement_trait,
        reason = "a row is borrowed from its page, which an Iterator's item cannot be"
    )]
    pub fn next(&mut self) -> Result<Option<(&[u8], &[u8])>, ReadError> {
        Ok(self.next_on_page()?.map(|(_, key, value)| (key, value)))
    }

    /// Like `next`, but also returns the page ID, so that the caller can report where an invalid
    /// row is.
    pub fn next_on_page(&mut self) -> Result<Option<(u64, &[u8], &[u8])>, ReadError> {
        match self.step()? {
            None => Ok(None),
            Some(step) if step.element.is_bucket => {
                Err(ReadError::at(step.page, Damage::Nested { at: step.at }))
            }
            Some(step) => Ok(Some((step.page, step.element.key, step.element.value))),
        }
    }

    /// Returns the last key, reading one page per level. Iteration must not have started.
    pub(crate) fn last_key(mut self) -> Result<Option<Vec<u8>>, ReadError> {
        while self.leaf.count == 0
            && let Some(branch) = self.branches.last_mut()
        {
            branch.next = branch.count - 1;
            self.next_page()?;
        }
        Ok((!self.last.is_empty()).then_some(self.last))
    }

    pub(crate) fn into_visited(self) -> VisitedPages {
        self.visited
    }

    pub(crate) fn step(&mut self) -> Result<Option<Step<'_>>, ReadError> {
        while self.leaf.next == self.leaf.count {
            if !self.next_page()? {
                return Ok(None);
            }
        }
        let at = self.leaf.next;
        self.leaf.next += 1;
        let page = self.leaf.id;
        let element = leaf_element(&self.leaf.bytes, at);
        Ok(Some(Step { page, at, element: element.map_err(|damage| ReadError::at(page, damage))? }))
    }

    /// Enters the next child of the nearest branch that has one.
    fn next_page(&mut self) -> Result<bool, ReadError> {
        while let Some(branch) = self.branches.last_mut() {
            if branch.next == branch.count {
                self.branches.pop();
                continue;
            }
            let at = branch.next;
            branch.next += 1;
            let id = branch.id;
            let damaged = |damage| ReadError::at(id, damage);
            let (lower_bound, child) = branch_element(&branch.bytes, at).map_err(damaged)?;
            let upper_bound = if branch.next < branch.count {
                Some(branch_element(&branch.bytes, at + 1).map_err(damaged)?.0.to_vec())
            } else {
                branch.upper_bound.clone()
            };
            let ascends =
                upper_bound.as_ref().is_none_or(|upper_bound| lower_bound < upper_bound.as_slice());
            if lower_bound <= self.last.as_slice() || !ascends {
                return Err(damaged(Damage::Order { at }));
            }
            let lower_bound = lower_bound.to_vec();
            self.enter(child, Some(&lower_bound), upper_bound)?;
            return Ok(true);
        }
        Ok(false)
    }

    /// Reads a page whose keys must be in `[lower_bound, upper_bound)`.
    fn enter(
        &mut self,
        id: u64,
        lower_bound: Option<&[u8]>,
        upper_bound: Option<Vec<u8>>,
    ) -> Result<(), ReadError> {
        // Reuse the previous leaf's buffer.
        let mut bytes = std::mem::take(&mut self.leaf.bytes);
        let header = self.database.read_page(id, EXPECTED_TYPE, &mut bytes)?;
        self.visited.take(id, u64::from(header.overflow) + 1)?;
        let damaged = |damage| ReadError::at(id, damage);
        let cursor = PageCursor {
            id,
            count: count(&header, &bytes).map_err(damaged)?,
            bytes,
            next: 0,
            upper_bound,
        };
        let first = match (header.kind, cursor.count) {
            (Kind::Branch, 0) => return Err(damaged(Damage::EmptyBranch)),
            (Kind::Branch, _) => Some(branch_element(&cursor.bytes, 0).map_err(damaged)?.0),
            // Only the root of an empty tree may be an empty leaf.
            (Kind::Leaf, 0) if lower_bound.is_some() => return Err(damaged(Damage::EmptyLeaf)),
            (Kind::Leaf, 0) => None,
            (Kind::Leaf, _) => Some(leaf_element(&cursor.bytes, 0).map_err(damaged)?.key),
            _ => return Err(damaged(wrong_type(&cursor.bytes))),
        };
        if first.is_some_and(|first| lower_bound.is_some_and(|lower_bound| first < lower_bound)) {
            return Err(damaged(Damage::Order { at: 0 }));
        }
        check_contiguous(&cursor.bytes, header.kind, cursor.count).map_err(damaged)?;
        if header.kind == Kind::Leaf {
            return self.take_leaf(cursor);
        }
        if self.branches.len() == DEPTH_MAX {
            return Err(damaged(Damage::Depth));
        }
        self.branches.push(cursor);
        self.leaf = PageCursor::default();
        Ok(())
    }

    fn enter_inline(&mut self, id: u64, bytes: Vec<u8>) -> Result<(), ReadError> {
        let damaged = |damage| ReadError::at(id, damage);
        let header = Header::decode(&bytes, "an inline leaf").map_err(damaged)?;
        if header.kind != Kind::Leaf {
            return Err(damaged(wrong_type(&bytes)));
        }
        let count = count(&header, &bytes).map_err(damaged)?;
        check_contiguous(&bytes, Kind::Leaf, count).map_err(damaged)?;
        self.take_leaf(PageCursor { id, bytes, count, next: 0, upper_bound: None })
    }

    /// Makes `leaf` current, after checking that its keys ascend, follow the previous leaf's, and
    /// are below its upper bound.
    fn take_leaf(&mut self, leaf: PageCursor) -> Result<(), ReadError> {
        let damaged = |damage| ReadError::at(leaf.id, damage);
        let mut last = self.last.as_slice();
        for at in 0..leaf.count {
            let key = leaf_element(&leaf.bytes, at).map_err(damaged)?.key;
            let is_within =
                leaf.upper_bound.as_ref().is_none_or(|upper_bound| key < upper_bound.as_slice());
            if key <= last || !is_within {
                return Err(damaged(Damage::Order { at }));
            }
            last = key;
        }
        self.last = last.to_vec();
        self.leaf = leaf;
        Ok(())
    }
}

fn wrong_type(page: &[u8]) -> Damage {
    Damage::Type { flags: u16_at(page, 8), wanted: EXPECTED_TYPE }
}

/// Returns a page's element count, after checking that the element headers fit.
fn count(header: &Header, page: &[u8]) -> Result<usize, Damage> {
    let count = usize::from(header.count);
    if HEADER_BYTES + count * ELEMENT_BYTES <= page.len() {
        Ok(count)
    } else {
        Err(Damage::Count { count: count as u64 })
    }
}
