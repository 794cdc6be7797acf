//! What a subscriber of the event feed watches, for whoever has to know at once whether an event concerns it.
//!
//! Each watcher stands here by a prefix that all its keys have: a single key by itself, a range by what its ends have in
//! common. The answer "no" is certain, "yes" may be wrong: then somebody wakes up for nothing. Nobody waits here.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// Longer prefixes are cut off here, so that there is a bit for each length.
const PREFIX_BYTES_MAX: usize = 63;
/// Of a counting Bloom filter, in which a prefix has two. 264 KiB for each subscriber, which with 5,000 watchers is woken for
/// one in fifty keys of others.
const BUCKETS: usize = 1 << 16;

#[derive(Debug)]
pub struct PrefixFilter {
    /// How many watchers there are in each bucket.
    watchers: Box<[AtomicU32]>,
    /// A bit for each bucket that has any: few enough to stay in the caches of the thread that asks for every write.
    watched: Box<[AtomicU64]>,
    /// How many watchers have a prefix of so many bytes.
    of_length: [AtomicU32; PREFIX_BYTES_MAX + 1],
    /// The lengths that there are: bit n for n bytes.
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
    /// Adds a watcher of keys that begin so. What is published from now on is compared with it.
    ///
    /// This and `remove` are for one thread.
    pub fn add(&self, prefix: &[u8]) {
        let prefix = cut(prefix);
        for bucket in buckets(hash(prefix)) {
            if self.watchers[bucket].fetch_add(1, Ordering::SeqCst) == 0 {
                self.watched[bucket / 64].fetch_or(1 << (bucket % 64), Ordering::SeqCst);
            }
        }
        if self.of_length[prefix.len()].fetch_add(1, Ordering::SeqCst) == 0 {
            self.lengths.fetch_or(1 << prefix.len(), Ordering::SeqCst);
        }
    }

    /// Takes back one `add` of the same prefix.
    pub fn remove(&self, prefix: &[u8]) {
        let prefix = cut(prefix);
        if self.of_length[prefix.len()].fetch_sub(1, Ordering::SeqCst) == 1 {
            self.lengths.fetch_and(!(1 << prefix.len()), Ordering::SeqCst);
        }
        for bucket in buckets(hash(prefix)) {
            if self.watchers[bucket].fetch_sub(1, Ordering::SeqCst) == 1 {
                self.watched[bucket / 64].fetch_and(!(1 << (bucket % 64)), Ordering::SeqCst);
            }
        }
    }

    /// False if nobody watches this key.
    pub fn concerns(&self, key: &[u8]) -> bool {
        let mut lengths = self.lengths.load(Ordering::SeqCst);
        let mut hashed = FNV_OFFSET;
        let mut rest = cut(key).iter();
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

fn cut(prefix: &[u8]) -> &[u8] {
    &prefix[..prefix.len().min(PREFIX_BYTES_MAX)]
}

fn buckets(hash: u64) -> [usize; 2] {
    // FNV leaves the last byte in a few bits; Fibonacci hashing spreads it over the high ones.
    let mixed = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    [mixed >> 48, mixed >> 32].map(|bits| bits as usize % BUCKETS)
}

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;

/// FNV-1a: the hash of each prefix is a step on the way to that of the key.
fn hash(prefix: &[u8]) -> u64 {
    prefix.iter().fold(FNV_OFFSET, |hash, byte| hash_more(hash, *byte))
}

fn hash_more(hash: u64, byte: u8) -> u64 {
    (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    /// With 5,000 watchers a client runtime was woken for every fourth key that none of them watched.
    #[test]
    fn thousands_of_watchers_leave_other_keys_of_no_concern() {
        let (attention, key) = (PrefixFilter::default(), |number| format!("/pods/{number:08}"));
        (0..5_000).for_each(|number| attention.add(key(number).as_bytes()));
        let wrong = (5_000..15_000).filter(|number| attention.concerns(key(*number).as_bytes()));
        let wrong = wrong.count();
        assert!(wrong < 300, "{wrong} of 10000 were found that nobody watches");
    }

    #[test]
    fn nothing_that_is_watched_is_missed_and_little_else_found() {
        let mut random = StdRng::seed_from_u64(1);
        let key = |random: &mut StdRng| -> Vec<u8> {
            let length = random.random_range(0..100);
            (0..length).map(|_| random.random_range(b'a'..b'c')).collect()
        };
        let (attention, mut prefixes) = (PrefixFilter::default(), Vec::new());
        let mut wrong = 0;
        for _ in 0..20_000 {
            match random.random_range(0..3) {
                0 if prefixes.len() < 10 => {
                    let prefix = key(&mut random);
                    attention.add(&prefix);
                    prefixes.push(prefix);
                }
                1 if !prefixes.is_empty() => {
                    let at = random.random_range(0..prefixes.len());
                    attention.remove(&prefixes.swap_remove(at));
                }
                _ => {}
            }
            let mut asked = key(&mut random);
            if let Some(prefix) = prefixes.first()
                && random.random()
            {
                asked.splice(..0, prefix.iter().copied());
            }
            let is_watched = prefixes.iter().any(|prefix| asked.starts_with(prefix));
            assert!(attention.concerns(&asked) || !is_watched, "{prefixes:?}: {asked:?}");
            wrong += u32::from(attention.concerns(&asked) && !is_watched);
        }
        assert!(wrong < 200, "{wrong} of 20000 were found that nobody watches");
        prefixes.iter().for_each(|prefix| attention.remove(prefix));
        assert!(!attention.concerns(b"") && !attention.concerns(b"a"));
    }
}
