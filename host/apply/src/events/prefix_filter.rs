//! A lock-free filter that tells the apply thread whether a subscriber may be watching a key.
//!
//! Each watcher is represented by the common prefix of its keys: the key itself, or the common
//! prefix of a range's ends. There are no false negatives. A false positive only causes a spurious
//! wake-up.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// Longer prefixes are truncated, so that each length has one bit in a `u64`.
const PREFIX_BYTES_MAX: usize = 63;
/// Size of the counting Bloom filter, in which each prefix uses two buckets. That is 264 KiB per
/// subscriber, with one false positive in fifty at 5,000 watchers.
const BUCKETS: usize = 1 << 16;

#[derive(Debug)]
pub struct PrefixFilter {
    /// The number of watchers in each bucket.
    watchers: Box<[AtomicU32]>,
    /// One bit per non-empty bucket: small enough to stay in the CPU cache of the apply thread,
    /// which checks every write.
    watched: Box<[AtomicU64]>,
    /// The number of watchers for each prefix length.
    of_length: [AtomicU32; PREFIX_BYTES_MAX + 1],
    /// Bit n is set if some prefix has n bytes.
    lengths: AtomicU64,
}

impl Default for PrefixFilter {
    fn default() -> PrefixFilter {
        PrefixFilter {
            watchers: std::iter::repeat_with(AtomicU32::default).take(BUCKETS).collect(),
            watched: std::iter::repeat_with(AtomicU64::default).take(BUCKETS / 64).collect(),
            of_length: std::array::from_fn(|_| AtomicU32::default()),
            lengths: AtomicU64::default(),
        }
    }
}

impl PrefixFilter {
    /// Adds a watcher's prefix. Events that are published from now on are matched against it.
    ///
    /// Only one thread may call `add` and `remove`.
    pub fn add(&self, prefix: &[u8]) {
        let prefix = truncate(prefix);
        for bucket in buckets(hash(prefix)) {
            if self.watchers[bucket].fetch_add(1, Ordering::SeqCst) == 0 {
                self.watched[bucket / 64].fetch_or(1 << (bucket % 64), Ordering::SeqCst);
            }
        }
        if self.of_length[prefix.len()].fetch_add(1, Ordering::SeqCst) == 0 {
            self.lengths.fetch_or(1 << prefix.len(), Ordering::SeqCst);
        }
    }

    /// Undoes one `add` of the same prefix.
    pub fn remove(&self, prefix: &[u8]) {
        let prefix = truncate(prefix);
        let of_length = self.of_length[prefix.len()].fetch_sub(1, Ordering::SeqCst);
        assert!(of_length > 0, "only a prefix that was added is removed");
        if of_length == 1 {
            self.lengths.fetch_and(!(1 << prefix.len()), Ordering::SeqCst);
        }
        for bucket in buckets(hash(prefix)) {
            if self.watchers[bucket].fetch_sub(1, Ordering::SeqCst) == 1 {
                self.watched[bucket / 64].fetch_and(!(1 << (bucket % 64)), Ordering::SeqCst);
            }
        }
    }

    /// False if no watcher covers this key.
    pub fn may_match(&self, key: &[u8]) -> bool {
        let mut lengths = self.lengths.load(Ordering::SeqCst);
        let mut hashed = FNV_OFFSET;
        let mut rest = truncate(key).iter();
        let is_watched = |bucket: usize| {
            self.watched[bucket / 64].load(Ordering::SeqCst) & (1 << (bucket % 64)) != 0
        };
        while lengths != 0 {
            if lengths & 1 == 1 && buckets(hashed).into_iter().all(is_watched) {
                return true;
            }
            let Some(byte) = rest.next() else { return false };
            hashed = hash_more(hashed, *byte);
            lengths >>= 1;
        }
        false
    }
}

fn truncate(prefix: &[u8]) -> &[u8] {
    &prefix[..prefix.len().min(PREFIX_BYTES_MAX)]
}

fn buckets(hash: u64) -> [usize; 2] {
    // FNV leaves the last byte in a few bits; Fibonacci hashing spreads it over the high ones.
    let mixed = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    [mixed >> 48, mixed >> 32].map(|bits| bits as usize % BUCKETS)
}

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;

/// FNV-1a, because hashing a key yields the hashes of all its prefixes along the way.
fn hash(prefix: &[u8]) -> u64 {
    prefix.iter().fold(FNV_OFFSET, |hash, byte| hash_more(hash, *byte))
}

fn hash_more(hash: u64, byte: u8) -> u64 {
    (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Regression test: with 5,000 watchers, one in four unwatched keys woke the client runtime.
    #[test]
    fn thousands_of_watchers_cause_few_false_positives() {
        let (filter, key) = (PrefixFilter::default(), |number| format!("/pods/{number:08}"));
        (0..5_000).for_each(|number| filter.add(key(number).as_bytes()));
        let wrong = (5_000..15_000).filter(|number| filter.may_match(key(*number).as_bytes()));
        let wrong = wrong.count();
        assert!(wrong < 300, "{wrong} false positives in 10000");
    }

    #[test]
    fn random_prefixes_have_no_false_negatives() {
        let mut random = StdRng::seed_from_u64(1);
        let key = |random: &mut StdRng| -> Vec<u8> {
            let length = random.random_range(0..100);
            (0..length).map(|_| random.random_range(b'a'..b'c')).collect()
        };
        let (filter, mut prefixes) = (PrefixFilter::default(), Vec::new());
        let mut wrong = 0;
        for _ in 0..20_000 {
            match random.random_range(0..3) {
                0 if prefixes.len() < 10 => {
                    let prefix = key(&mut random);
                    filter.add(&prefix);
                    prefixes.push(prefix);
                }
                1 if !prefixes.is_empty() => {
                    let at = random.random_range(0..prefixes.len());
                    filter.remove(&prefixes.swap_remove(at));
                }
                _ => {}
            }
            let mut probe = key(&mut random);
            if let Some(prefix) = prefixes.first()
                && random.random()
            {
                probe.splice(..0, prefix.iter().copied());
            }
            let is_watched = prefixes.iter().any(|prefix| probe.starts_with(prefix));
            assert!(filter.may_match(&probe) || !is_watched, "{prefixes:?}: {probe:?}");
            wrong += u32::from(filter.may_match(&probe) && !is_watched);
        }
        assert!(wrong < 200, "{wrong} false positives in 20000");
        prefixes.iter().for_each(|prefix| filter.remove(prefix));
        assert!(!filter.may_match(b"") && !filter.may_match(b"a"));
    }
}
