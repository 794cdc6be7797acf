//! A heavy-hitters sketch over keys and the directories above them ("sample and hold").
//!
//! The sketch has a level for keys, one for each depth of directories, and level 0 for no prefix at all. An item is
//! counted once, at the most specific level that tracks its key or directory. A level tracks the first names that
//! it sees. Once it is half full, it adds a name only at random, with a probability proportional to the item's
//! share of all the weight that the level has missed. Heavy names are therefore added soon.
//!
//! - Nothing is evicted, so a name's count is exact from the moment it is tracked.
//! - What a level misses is counted at a more general one. Totals stay exact, and a million
//!   distinct keys still add up under their prefix.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};

use bytes::Bytes;
use foldhash::fast::FixedState;

use super::prefixes::{cut, directory_ends};
use crate::limits::{SKETCH_DEPTH, SKETCH_NAMES};

/// The level of whole keys.
pub const KEY_LEVEL: usize = SKETCH_DEPTH + 1;
/// The names that a level adds by chance while its missed weight grows by a factor of e.
const ADMISSIONS: u128 = 48;

/// The level that counts a directory. Very deep ones are known only from their keys.
pub fn level_of(directory: &[u8]) -> usize {
    directory_ends(directory).take(KEY_LEVEL).count()
}

pub struct Sketch<V> {
    /// Randomly seeded, so that clients cannot make names collide.
    hasher: FixedState,
    /// Indices of `entries`, by the hash of their names.
    places: HashMap<u64, usize, FixedState>,
    entries: Vec<Entry<V>>,
    levels: [Level; KEY_LEVEL + 1],
}

pub struct Entry<V> {
    /// A key or a directory.
    pub path: Bytes,
    pub is_key: bool,
    pub value: V,
}

#[derive(Default)]
struct Level {
    names: usize,
    /// The weight of the items whose names were not held when they came.
    weight: u64,
    has_missed: bool,
}

impl Level {
    /// Whether to hold a new name.
    fn admits(&mut self, weight: u64) -> bool {
        self.weight = self.weight.saturating_add(weight);
        // A fast hash of the weight would not do: for some names it is never small.
        let random: u64 = rand::random();
        let drawn = (u128::from(random) * u128::from(self.weight)) >> u64::BITS;
        let is_drawn = self.names < SKETCH_NAMES && drawn < ADMISSIONS * u128::from(weight);
        let admits = self.names < SKETCH_NAMES / 2 || is_drawn;
        self.names += usize::from(admits);
        self.has_missed |= !admits;
        admits
    }
}

impl<V> Default for Sketch<V> {
    fn default() -> Self {
        let hasher = FixedState::with_seed(rand::random());
        Sketch {
            hasher,
            places: HashMap::default(),
            entries: Vec::new(),
            levels: Default::default(),
        }
    }
}

impl<V> Sketch<V> {
    /// The value in which to count an item. Its names are `owner` together with `key`, or with a
    /// directory of `key`. Returns `None` if not even the owner is held.
    pub fn value(
        &mut self,
        owner: impl Hash,
        key: &[u8],
        weight: u64,
        new: impl FnOnce() -> V,
    ) -> Option<&mut V> {
        let owner = self.hasher.hash_one(owner);
        let key = cut(key);
        let mut ends = [0; KEY_LEVEL + 1];
        let mut depth = 0;
        for end in directory_ends(key).take(SKETCH_DEPTH) {
            depth += 1;
            ends[depth] = end;
        }
        ends[KEY_LEVEL] = key.len();
        let key_level = if key.is_empty() { None } else { Some(KEY_LEVEL) };
        for number in key_level.into_iter().chain((0..=depth).rev()) {
            let path = &key[..ends[number]];
            let level = &mut self.levels[number];
            let name = self.hasher.hash_one((owner, number, path));
            if let Some(place) = self.places.get(&name) {
                return Some(&mut self.entries[*place].value);
            }
            if level.admits(weight) {
                self.places.insert(name, self.entries.len());
                let path = Bytes::copy_from_slice(path);
                let is_key = number == KEY_LEVEL;
                self.entries.push(Entry { path, is_key, value: new() });
                return self.entries.last_mut().map(|entry| &mut entry.value);
            }
        }
        None
    }

    pub fn entries(&self) -> &[Entry<V>] {
        &self.entries
    }

    /// The most general level that has missed a name. Sums are exact for all levels before it.
    pub fn inexact_level(&self) -> Option<usize> {
        self.levels.iter().position(|level| level.has_missed)
    }

    /// Whether the sum of the entries under a directory may be too low.
    pub fn is_estimate(&self, directory: &[u8]) -> bool {
        self.inexact_level().is_some_and(|level| level <= level_of(directory))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(sketch: &mut Sketch<u64>, owner: u32, key: &str) -> bool {
        sketch.value(owner, key.as_bytes(), 1, || 0).map(|count| *count += 1).is_some()
    }

    fn sum(sketch: &Sketch<u64>, prefix: &str) -> u64 {
        let under = sketch.entries().iter().filter(|it| it.path.starts_with(prefix.as_bytes()));
        under.map(|entry| entry.value).sum()
    }

    #[test]
    fn few_names_are_counted_exactly() {
        let mut sketch = Sketch::default();
        (0..1_000).for_each(|n| assert!(count(&mut sketch, n % 2, &format!("/a/{}", n % 100))));
        assert_eq!((sum(&sketch, "/a/17"), sketch.inexact_level()), (10, None));
    }

    /// The chance that the hot key is not held after 40,000 of its requests is below 10^-11.
    #[test]
    fn heavy_key_is_found_among_very_many_and_prefixes_stay_exact() {
        let mut sketch = Sketch::default();
        for n in 0..50_000 {
            count(&mut sketch, 0, &format!("/users/{n}/name"));
        }
        for n in 0..100_000 {
            count(&mut sketch, 0, if n % 10 == 0 { "/other/key" } else { "/jobs/hot" });
        }
        assert!(sum(&sketch, "/jobs/hot") > 50_000);
        assert_eq!((sum(&sketch, "/users/"), sum(&sketch, "/jobs/")), (50_000, 90_000));
        assert!(!sketch.is_estimate(b"/users/") && sketch.is_estimate(b"/users/7/"));
    }

    #[test]
    fn memory_is_bounded_whatever_the_names() {
        let mut sketch = Sketch::default();
        let long = "x/".repeat(1_000);
        let counted = (0..100_000).filter(|n| count(&mut sketch, *n, &long)).count();
        assert!(counted == sketch.entries().len() && counted <= SKETCH_NAMES * (KEY_LEVEL + 1));
        assert!(sketch.entries().iter().all(|it| it.path.len() <= cut(long.as_bytes()).len()));
        assert_eq!(sketch.inexact_level(), Some(0));
    }
}
