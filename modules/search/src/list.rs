//! The query `list`. Once it finds a key under a child prefix, it skips to the end of that prefix,
//! so it reads few of the child's keys. Its cursor is the key at which the next page starts.

use common::{Budget, Bytes, PAGE_BYTES};
use instar_sdk::{Page, Rejection, kv};
use serde::{Deserialize, Serialize};

/// The most keys that are read at once.
const BATCH: u32 = 256;
/// What JSON adds to a key at most, apart from doubling its length.
const ENTRY_BYTES: usize = 16;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    prefix: String,
    separator: Option<String>,
}

#[derive(Default)]
struct Level {
    keys: Vec<Vec<u8>>,
    prefixes: Vec<Vec<u8>>,
}

pub fn page(request: &Request, cursor: &[u8]) -> Result<Page, Rejection> {
    let (prefix, end) = (request.prefix.as_bytes(), kv::behind(request.prefix.as_bytes()));
    let separator = request.separator.as_deref().unwrap_or("/").as_bytes();
    if separator.is_empty() {
        return Err(Rejection::invalid_argument("`separator` must not be empty"));
    }
    let (budget, mut level, mut bytes) = (Budget::start(), Level::default(), 0);
    let (mut start, mut batch) = (cursor.max(prefix).max(&[0]).to_vec(), 1);
    while end.is_empty() || start < end {
        let found = kv::range_keys(&start, &end, batch)?;
        if found.is_empty() {
            break;
        }
        let mut used = 0;
        for mut key in found.into_iter().map(|found| found.key) {
            if key < start {
                continue;
            }
            used += 1;
            let below = key[prefix.len()..].windows(separator.len()).position(|it| it == separator);
            key.truncate(below.map_or(key.len(), |at| prefix.len() + at + separator.len()));
            bytes += 2 * key.len() + ENTRY_BYTES;
            if below.is_some() {
                // The separator is UTF-8, so its last byte is not 0xff and there is an upper bound.
                start = kv::behind(&key);
                level.prefixes.push(key);
            } else {
                start = [&key, &[0][..]].concat();
                level.keys.push(key);
            }
            if bytes >= PAGE_BYTES || budget.is_used() {
                return Ok(level.page()?.with_next(start));
            }
        }
        // At most about half of what is read is skipped.
        batch = (2 * used).clamp(1, BATCH);
    }
    level.page()
}

impl Level {
    fn page(&self) -> Result<Page, Rejection> {
        #[derive(Serialize)]
        struct Body<'a> {
            keys: Vec<Bytes<'a>>,
            prefixes: Vec<Bytes<'a>>,
        }
        let [keys, prefixes] =
            [&self.keys, &self.prefixes].map(|list| list.iter().map(|key| Bytes(key)).collect());
        Page::json(&Body { keys, prefixes })
    }
}
