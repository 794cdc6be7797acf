//! Reads a range of any length in batches, for the iterators of `kv` and `store`.

/// The first batch is small, because a read costs what it returns and many loops end early.
const FIRST_BATCH: usize = 8;
/// The most items that the host returns at once.
const LARGEST_BATCH: usize = 1_000;
/// Batches stop growing at about this size, so that large values do not fill the module's memory.
const BATCH_BYTES: usize = 256 << 10;

/// A key or a row.
pub(crate) trait Item {
    fn key(&self) -> &[u8];
    fn value(&self) -> &[u8];
}

/// The position of an iterator in its range.
#[derive(Debug)]
pub(crate) struct Batches<T> {
    /// The first key of the next batch, or `None` after the last batch.
    start: Option<Vec<u8>>,
    end: Vec<u8>,
    limit: usize,
    batch: std::vec::IntoIter<T>,
}

impl<T: Item> Batches<T> {
    pub fn new(start: Vec<u8>, end: Vec<u8>) -> Self {
        Batches { start: Some(start), end, limit: FIRST_BATCH, batch: Vec::new().into_iter() }
    }

    /// Skips `key` and everything before it. An empty key skips nothing.
    pub fn skip_through(&mut self, key: &[u8]) {
        if key.is_empty() {
            return;
        }
        while self.batch.as_slice().first().is_some_and(|item| item.key() <= key) {
            self.batch.next();
        }
        let next = successor(key);
        // The key may be a client's cursor, so it must not move the start out of the range.
        let is_past_end = !self.end.is_empty() && next >= self.end;
        self.start = self.start.take().filter(|_| !is_past_end).map(|start| start.max(next));
    }

    /// Returns the next item. An error ends the iteration.
    pub fn next<E>(
        &mut self,
        read: impl FnOnce(&[u8], &[u8], u32) -> Result<Vec<T>, E>,
    ) -> Option<Result<T, E>> {
        if let Some(item) = self.batch.next() {
            return Some(Ok(item));
        }
        let batch = match read(&self.start.take()?, &self.end, self.limit as u32) {
            Ok(batch) => batch,
            Err(error) => return Some(Err(error)),
        };
        if batch.len() == self.limit {
            self.start = batch.last().map(|item| successor(item.key()));
            let bytes: usize = batch.iter().map(|item| item.key().len() + item.value().len()).sum();
            let fitting = BATCH_BYTES / (bytes / batch.len()).max(1);
            self.limit = fitting.min(self.limit * 4).clamp(1, LARGEST_BATCH);
        }
        self.batch = batch.into_iter();
        self.batch.next().map(Ok)
    }
}

/// The first key after `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
