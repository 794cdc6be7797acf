//! Opens a database file, lists its buckets and verifies it.

use crate::error::{Damage, ReadError};
use crate::freelist;
use crate::meta::{MAX_PAGE_BYTES, META_BYTES, MIN_PAGE_BYTES, Meta, NO_FREELIST};
use crate::page::{BUCKET_HEADER_BYTES, HEADER_BYTES, Header, Kind, u64_at};
use crate::rows::{Root, Rows, Step};
use crate::source::Source;
use crate::{BUCKETS_MAX, PAGE_RUN_BYTES_MAX};

/// The error for a meta page offset beyond the end of the file.
const TOO_SHORT: &str = "the file is too short";

/// An open database file. Row pages are not validated until they are read.
#[derive(Debug)]
pub struct Database<S> {
    source: S,
    meta: Meta,
    buckets: Vec<(Vec<u8>, Root)>,
}

impl<S: Source> Database<S> {
    /// Reads the meta pages and the bucket tree.
    pub fn open(source: S) -> Result<Self, ReadError> {
        let meta = find_meta(&source)?;
        let mut database = Self { source, meta, buckets: Vec::new() };
        database.check_length()?;
        database.buckets = database.read_buckets(&mut VisitedPages::default())?;
        Ok(database)
    }

    /// The page size in bytes.
    pub fn page_bytes(&self) -> u64 {
        u64::from(self.meta.page_bytes)
    }

    /// The database size in bytes, excluding any trailing data.
    pub fn bytes(&self) -> u64 {
        self.meta.pages * self.page_bytes()
    }

    /// The bucket names in ascending order.
    pub fn buckets(&self) -> impl Iterator<Item = &[u8]> {
        self.buckets.iter().map(|(name, _)| name.as_slice())
    }

    /// Iterates over the rows of a bucket, or returns `None` if the bucket does not exist.
    pub fn rows(&self, bucket: &[u8]) -> Result<Option<Rows<'_, S>>, ReadError> {
        let found = self.buckets.iter().find(|(name, _)| name == bucket);
        found.map(|(_, root)| Rows::new(self, root.clone(), VisitedPages::default())).transpose()
    }

    /// Returns a bucket's greatest key without scanning it, or `None` if it is empty or missing.
    pub fn last_key(&self, bucket: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.rows(bucket)?.map_or(Ok(None), Rows::last_key)
    }

    /// Reads every page, and checks that all trees and the free list are valid and that each page
    /// is either in use or free.
    pub fn verify(&self) -> Result<(), ReadError> {
        self.audit()?.finish()
    }

    /// Starts a verification during which the caller can visit the rows.
    pub fn audit(&self) -> Result<Audit<'_, S>, ReadError> {
        let mut visited = VisitedPages::default();
        visited.take(0, 2)?;
        self.read_buckets(&mut visited)?;
        Ok(Audit { database: self, visited, remaining: self.buckets.iter().collect() })
    }

    fn check_length(&self) -> Result<(), ReadError> {
        let bytes = self.source.bytes()?;
        let needed = self.meta.pages.saturating_mul(self.page_bytes());
        if bytes < needed {
            Err(ReadError::at(bytes / self.page_bytes(), Damage::Truncated { bytes, needed }))
        } else {
            Ok(())
        }
    }

    fn read_buckets(&self, visited: &mut VisitedPages) -> Result<Vec<(Vec<u8>, Root)>, ReadError> {
        let mut rows = Rows::new(self, Root::Page(self.meta.root), std::mem::take(visited))?;
        let mut buckets = Vec::new();
        while let Some(Step { page, at, element }) = rows.step()? {
            if !element.is_bucket {
                return Err(ReadError::at(page, Damage::NoBucket { at }));
            }
            if buckets.len() == BUCKETS_MAX {
                return Err(ReadError::at(page, Damage::Buckets));
            }
            let value = element.value;
            let root = if value.len() >= BUCKET_HEADER_BYTES {
                u64_at(value, 0)
            } else {
                return Err(ReadError::at(page, Damage::BucketHeader { at }));
            };
            let root = match root {
                0 => Root::Inline { page, bytes: value[BUCKET_HEADER_BYTES..].to_vec() },
                root => Root::Page(root),
            };
            buckets.push((element.key.to_vec(), root));
        }
        *visited = rows.into_visited();
        Ok(buckets)
    }

    fn check_free(&self, visited: &mut VisitedPages) -> Result<(), ReadError> {
        let list = self.meta.freelist;
        // Without a stored list, every unreachable page counts as free.
        if list == NO_FREELIST {
            return Ok(());
        }
        let mut page = Vec::new();
        let header = self.read_page(list, "a free list", &mut page)?;
        if header.kind != Kind::Freelist {
            let flags = crate::page::u16_at(&page, 8);
            return Err(ReadError::at(list, Damage::Type { flags, wanted: "a free list" }));
        }
        visited.take(list, u64::from(header.overflow) + 1)?;
        let free =
            freelist::entries(&header, &page).map_err(|damage| ReadError::at(list, damage))?;
        for id in free {
            if id < 2 || id >= self.meta.pages {
                return Err(ReadError::at(id, Damage::Outside { pages: self.meta.pages }));
            }
            visited.take(id, 1).map_err(|_| ReadError::at(id, Damage::UsedAndFree))?;
        }
        match (0..self.meta.pages).find(|&id| !visited.has(id)) {
            Some(id) => Err(ReadError::at(id, Damage::Lost)),
            None => Ok(()),
        }
    }

    /// Reads a page and its overflow pages. `wanted` names the expected page type in errors.
    pub(crate) fn read_page(
        &self,
        id: u64,
        wanted: &'static str,
        page: &mut Vec<u8>,
    ) -> Result<Header, ReadError> {
        let (size, pages) = (self.page_bytes(), self.meta.pages);
        if id < 2 || id >= pages {
            return Err(ReadError::at(id, Damage::Outside { pages }));
        }
        // Most pages have no overflow, and a reused buffer is already large enough.
        page.resize(size as usize, 0);
        self.source.read_at(page, id * size)?;
        let damaged = |damage| ReadError::at(id, damage);
        let header = Header::decode(page, wanted).map_err(damaged)?;
        if header.id != id {
            return Err(damaged(Damage::Id { own: header.id }));
        }
        let run = u64::from(header.overflow) + 1;
        if run > pages - id {
            return Err(damaged(Damage::Outside { pages }));
        }
        let bytes = run * size;
        if bytes > PAGE_RUN_BYTES_MAX {
            return Err(damaged(Damage::Overflow { bytes, most: PAGE_RUN_BYTES_MAX }));
        }
        // The checks above bound this allocation by the limit and by the file size.
        page.resize(bytes as usize, 0);
        self.source.read_at(&mut page[size as usize..], (id + 1) * size)?;
        Ok(header)
    }
}

/// A verification in progress, which reads each page once. The visited rows can be trusted only
/// after `finish` succeeds.
pub struct Audit<'a, S> {
    database: &'a Database<S>,
    visited: VisitedPages,
    /// The buckets not yet visited.
    remaining: Vec<&'a (Vec<u8>, Root)>,
}

impl<S: Source> Audit<'_, S> {
    /// Calls `visit` with the page ID, key and value of each row in a bucket. Does nothing if the
    /// bucket is missing or was already visited.
    pub fn visit<E: From<ReadError>>(
        &mut self,
        bucket: &[u8],
        mut visit: impl FnMut(u64, &[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(at) = self.remaining.iter().position(|(name, _)| name == bucket) else {
            return Ok(());
        };
        let (_, root) = self.remaining.remove(at);
        let mut rows = Rows::new(self.database, root.clone(), std::mem::take(&mut self.visited))?;
        while let Some((page, key, value)) = rows.next_on_page()? {
            visit(page, key, value)?;
        }
        self.visited = rows.into_visited();
        Ok(())
    }

    /// Verifies the remaining buckets and the free list.
    pub fn finish(mut self) -> Result<(), ReadError> {
        while let Some((name, _)) = self.remaining.first().copied() {
            self.visit(name, |_, _, _| Ok::<_, ReadError>(()))?;
        }
        self.database.check_free(&mut self.visited)
    }
}

/// Returns the valid meta page with the higher transaction ID. The second page's offset depends on
/// the page size, so if the first page is corrupt, every size is tried.
fn find_meta(source: &impl Source) -> Result<Meta, ReadError> {
    let first = meta_at(source, 0)?;
    let sizes = match &first {
        Ok(meta) => meta.page_bytes..=meta.page_bytes,
        Err(_) => MIN_PAGE_BYTES..=MAX_PAGE_BYTES,
    };
    let mut second = Err(TOO_SHORT);
    let mut size = *sizes.start();
    while size <= *sizes.end() && second.is_err() {
        let found = meta_at(source, u64::from(size))?;
        second = found.and_then(|meta| {
            if meta.page_bytes == size { Ok(meta) } else { Err("page size mismatch") }
        });
        size *= 2;
    }
    let meta = match (first, second) {
        (Ok(first), Ok(second)) if second.transaction > first.transaction => second,
        (Ok(meta), _) | (Err(_), Ok(meta)) => meta,
        (Err(first), Err(second)) => {
            return Err(ReadError::at(0, Damage::NoMeta { first, second }));
        }
    };
    Ok(meta)
}

fn meta_at(source: &impl Source, offset: u64) -> Result<Result<Meta, &'static str>, ReadError> {
    let mut page = [0; HEADER_BYTES + META_BYTES];
    if source.bytes()? < offset + page.len() as u64 {
        return Ok(Err(TOO_SHORT));
    }
    source.read_at(&mut page, offset)?;
    Ok(Meta::decode(&page[HEADER_BYTES..]))
}

/// The set of visited pages. A page may be visited only once, so the file size bounds every
/// traversal.
#[derive(Debug, Default)]
pub(crate) struct VisitedPages {
    bits: Vec<u64>,
}

impl VisitedPages {
    pub fn has(&self, id: u64) -> bool {
        let word = self.bits.get((id / 64) as usize).copied().unwrap_or_default();
        word >> (id % 64) & 1 == 1
    }

    /// Marks `pages` pages starting at `id`. The caller has checked that they are within the file.
    pub fn take(&mut self, id: u64, pages: u64) -> Result<(), ReadError> {
        for id in id..id + pages {
            if self.has(id) {
                return Err(ReadError::at(id, Damage::UsedTwice));
            }
            let word = (id / 64) as usize;
            if self.bits.len() <= word {
                self.bits.resize(word + 1, 0);
            }
            self.bits[word] |= 1 << (id % 64);
        }
        Ok(())
    }
}
