//! Finds the prefixes under which keys are counted and reported.
//!
//! A *directory* is a prefix that ends with `/`, or the empty prefix. A leading `/` alone does not
//! count as a directory, so `/a/` and `a/` both have depth 1.

use bytes::Bytes;

use crate::limits;

/// The part of a client's bytes that is kept as a name.
pub fn cut(name: &[u8]) -> &[u8] {
    &name[..name.len().min(limits::LOAD_NAME_BYTES)]
}

/// The lengths of the non-empty directories that contain a key, shortest first.
pub fn directory_ends(key: &[u8]) -> impl DoubleEndedIterator<Item = usize> {
    memchr::memchr_iter(b'/', key).filter(|at| *at > 0).map(|at| at + 1)
}

/// The longest directory that contains a key.
pub fn directory(key: &[u8]) -> &[u8] {
    &key[..directory_ends(key).next_back().unwrap_or(0)]
}

/// The longest prefix of all keys in a range, which is given as on the wire.
pub fn of_range<'a>(key: &'a [u8], range_end: &[u8]) -> &'a [u8] {
    if range_end.is_empty() {
        return key;
    }
    let common = common_bytes(key, range_end);
    // The keys under `a/` end at `a0`.
    let is_next = key.get(common).is_some_and(|byte| range_end[common..] == [byte.wrapping_add(1)]);
    &key[..common + usize::from(is_next)]
}

fn common_bytes(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// The directory one level below the first `bytes` of `directory`, or itself if it has none.
fn child(directory: &[u8], bytes: usize) -> &[u8] {
    &directory[..directory_ends(directory).find(|end| *end > bytes).unwrap_or(directory.len())]
}

/// Shortens directories under `base` to the depth at which they differ. Without a base, that is
/// decided for each top-level directory, so that one stray key does not hide the structure of
/// `/registry/`. A directory with very many children, such as one per user, stays whole.
pub fn shorten<'a>(base: &[u8], directories: impl Iterator<Item = &'a mut Bytes>) {
    let mut directories = Vec::from_iter(directories);
    directories.sort();
    let has_base = !directory(base).is_empty();
    for family in
        directories.chunk_by_mut(|one, other| has_base || child(one, 0) == child(other, 0))
    {
        let (Some(first), Some(last)) = (family.first(), family.last()) else { continue };
        let common = directory(&first[..common_bytes(first, last)]).len();
        let children = family.chunk_by(|one, other| child(one, common) == child(other, common));
        let is_split = common <= base.len() || children.count() <= limits::LOAD_PREFIX_BRANCHES;
        for directory in family {
            directory.truncate(if is_split { child(directory, common).len() } else { common });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn found(base: &str, keys: &[impl AsRef<str>]) -> Vec<String> {
        let of_key = |key: &str| Bytes::copy_from_slice(directory(key.as_bytes()));
        let mut directories = Vec::from_iter(keys.iter().map(|key| of_key(key.as_ref())));
        shorten(base.as_bytes(), directories.iter_mut());
        let texts = directories.iter().map(|it| String::from_utf8_lossy(it).into_owned());
        Vec::from_iter(BTreeSet::from_iter(texts))
    }

    #[test]
    fn prefixes_end_where_keys_differ() {
        let (pod, other_pod) = ("/registry/pods/a/web", "/registry/pods/b/db");
        let keys = [pod, other_pod, "/registry/events/a/1", "compact_rev_key", "/x/y/z/1", "/flat"];
        assert_eq!(found("", &keys), ["", "/registry/events/", "/registry/pods/", "/x/y/z/"]);
        assert_eq!(found("/registry/", &keys[..2]), ["/registry/pods/a/", "/registry/pods/b/"]);
        assert_eq!(found("", &["a/1", "a/b/c/1", "a/b/d/1"]), ["a/", "a/b/"]);
    }

    #[test]
    fn directory_with_very_many_children_is_split_only_on_request() {
        let keys = Vec::from_iter((0..500).map(|user| format!("/users/{user}/name")));
        assert_eq!(found("", &keys), ["/users/"]);
        assert_eq!(found("/users/", &keys).len(), 500);
    }

    #[test]
    fn range_is_counted_under_the_prefix_of_all_its_keys() {
        for (key, range_end, prefix) in [
            ("/pods/a", "", "/pods/a"),
            ("/pods/", "/pods0", "/pods/"),
            ("/pods/page/two\0", "/pods0", "/pods/"),
            ("/pods/a", "/pods/x", "/pods/"),
            ("ab", "abc", "ab"),
            ("ab", "a", "a"),
            ("key", "\0", ""),
            ("", "\0", ""),
        ] {
            assert_eq!(of_range(key.as_bytes(), range_end.as_bytes()), prefix.as_bytes(), "{key}");
        }
    }
}
