//! An immutable, sorted list of rows in one allocation.
//!
//! The layout is the row count, then the end of each key and of each value, then the keys and
//! values in turn. Numbers are `u32`, and an end is relative to the first key. A change makes a
//! copy of exactly the new size, so a row takes 8 bytes more than its key and value.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

const NUMBER_BYTES: usize = size_of::<u32>();
const ENDS_BYTES: usize = 2 * NUMBER_BYTES;

#[derive(Debug, Clone)]
pub struct Leaf(Arc<[u8]>);

/// A leaf that is compressed with LZ4: the row count, and then the compressed leaf.
#[derive(Debug, Clone)]
pub struct Packed(Arc<[u8]>);

/// A source of rows for a new leaf.
#[derive(Clone, Copy)]
pub enum Part<'a> {
    Row(&'a [u8], &'a [u8]),
    /// The rows of a leaf from one position up to another.
    Rows(&'a Leaf, usize, usize),
}

impl Default for Leaf {
    fn default() -> Self {
        Self::new(&[])
    }
}

impl Leaf {
    /// Concatenates parts, whose keys must ascend.
    pub fn new(parts: &[Part<'_>]) -> Self {
        let (rows, bytes) = parts.iter().fold((0, 0), |(rows, bytes), part| match *part {
            Part::Row(key, value) => (rows + 1, bytes + key.len() + value.len()),
            Part::Rows(leaf, from, to) => (rows + to - from, bytes + leaf.span(from, to).len()),
        });
        let head_bytes = NUMBER_BYTES + rows * ENDS_BYTES;
        // Collecting an exact-size iterator allocates once.
        let mut leaf: Arc<[u8]> = std::iter::repeat_n(0, head_bytes + bytes).collect();
        let (head, content) = Arc::make_mut(&mut leaf).split_at_mut(head_bytes);
        let mut numbers = head.as_chunks_mut::<NUMBER_BYTES>().0.iter_mut();
        // The limits on keys and values are far below 4 GiB.
        let mut push = |number: usize| {
            numbers.next().into_iter().for_each(|slot| *slot = (number as u32).to_ne_bytes());
        };
        push(rows);
        let mut end = 0;
        for part in parts {
            match *part {
                Part::Row(key, value) => {
                    for field in [key, value] {
                        content[end..end + field.len()].copy_from_slice(field);
                        end += field.len();
                        push(end);
                    }
                }
                Part::Rows(leaf, from, to) => {
                    let span = leaf.span(from, to);
                    for number in &leaf.ends()[2 * from..2 * to] {
                        push(end + u32::from_ne_bytes(*number) as usize - span.start);
                    }
                    content[end..end + span.len()].copy_from_slice(&leaf.content()[span.clone()]);
                    end += span.len();
                }
            }
        }
        Self(leaf)
    }

    pub fn len(&self) -> usize {
        count(&self.0)
    }

    /// The total size of keys and values.
    pub fn bytes(&self) -> usize {
        self.content().len()
    }

    #[inline]
    pub fn key(&self, at: usize) -> &[u8] {
        &self.content()[self.start(2 * at)..self.start(2 * at + 1)]
    }

    #[inline]
    pub fn value(&self, at: usize) -> &[u8] {
        &self.content()[self.start(2 * at + 1)..self.start(2 * at + 2)]
    }

    /// The position of a key, or the position at which it would be inserted.
    pub fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.key(middle).cmp(key) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    /// A copy of some of the rows.
    pub fn slice(&self, rows: Range<usize>) -> Self {
        Self::new(&[Part::Rows(self, rows.start, rows.end)])
    }

    /// Replaces some rows with one row, or with none.
    pub fn splice(&mut self, rows: Range<usize>, row: Option<(&[u8], &[u8])>) {
        let (before, after) =
            (Part::Rows(self, 0, rows.start), Part::Rows(self, rows.end, self.len()));
        *self = match row {
            Some((key, value)) => Self::new(&[before, Part::Row(key, value), after]),
            None => Self::new(&[before, after]),
        };
    }

    pub fn pack(&self) -> Packed {
        // Unlike the ends of fields, their lengths repeat.
        let mut plain = self.0.to_vec();
        let mut start = 0;
        for number in numbers(&mut plain, self.len()) {
            let end = u32::from_ne_bytes(*number);
            *number = (end - std::mem::replace(&mut start, end)).to_ne_bytes();
        }
        Packed(
            [&self.0[..NUMBER_BYTES], &lz4_flex::block::compress_prepend_size(&plain)]
                .concat()
                .into(),
        )
    }

    fn ends(&self) -> &[[u8; NUMBER_BYTES]] {
        self.0[NUMBER_BYTES..].as_chunks().0
    }

    fn content(&self) -> &[u8] {
        &self.0[NUMBER_BYTES + self.len() * ENDS_BYTES..]
    }

    /// Where a field starts in `content`. Keys are the even fields.
    fn start(&self, field: usize) -> usize {
        field.checked_sub(1).map_or(0, |before| u32::from_ne_bytes(self.ends()[before]) as usize)
    }

    fn span(&self, from: usize, to: usize) -> Range<usize> {
        self.start(2 * from)..self.start(2 * to)
    }
}

impl Packed {
    /// `bytes` must be those of [`Self::bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn len(&self) -> usize {
        count(&self.0)
    }

    pub fn unpack(&self) -> Leaf {
        let Ok(mut plain) = lz4_flex::block::decompress_size_prepended(&self.0[NUMBER_BYTES..])
        else {
            unreachable!("this process has compressed the leaf");
        };
        let mut end = 0;
        for number in numbers(&mut plain, self.len()) {
            end += u32::from_ne_bytes(*number);
            *number = end.to_ne_bytes();
        }
        Leaf(plain.into())
    }
}

fn count(leaf: &[u8]) -> usize {
    leaf.first_chunk().map_or(0, |count| u32::from_ne_bytes(*count) as usize)
}

/// The number of each key and of each value.
fn numbers(leaf: &mut [u8], rows: usize) -> &mut [[u8; NUMBER_BYTES]] {
    leaf[NUMBER_BYTES..][..rows * ENDS_BYTES].as_chunks_mut().0
}
