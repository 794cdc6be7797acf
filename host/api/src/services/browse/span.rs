//! Ranges of keys, and their conversion from and to etcd's `key` and `range_end`.

use bytes::Bytes;
use proto::etcdserverpb::RangeRequest;

/// The smallest key. As a `range_end` it means that there is no end.
const ZERO: Bytes = Bytes::from_static(&[0]);

/// The keys from `start` up to, but not including, `end`. It may be empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Span {
    /// Never empty, because the empty key is invalid.
    pub(super) start: Bytes,
    /// `None` if there is no end.
    pub(super) end: Option<Bytes>,
}

/// The smallest key that is greater than `key`.
pub(super) fn after_key(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The smallest key that is greater than all keys with this prefix, if there is one.
pub(super) fn after_prefix(prefix: &[u8]) -> Option<Bytes> {
    Some(proto::prefix_end(prefix)).filter(|end| *end != ZERO)
}

impl Span {
    pub(super) fn of_prefix(prefix: &Bytes) -> Span {
        Span { start: prefix.clone().max(ZERO), end: after_prefix(prefix) }
    }

    /// The keys that a permission covers. `None` for an empty key, which grants nothing.
    pub(super) fn of_permission(key: Bytes, range_end: Bytes) -> Option<Span> {
        let end = match &range_end[..] {
            [] => Some(after_key(&key)),
            [0] => None,
            _ => Some(range_end),
        };
        (!key.is_empty()).then_some(Span { start: key, end })
    }

    /// Whether all keys of the span are less than `key`.
    pub(super) fn is_before(&self, key: &Bytes) -> bool {
        self.end.as_ref().is_some_and(|end| end <= key)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.is_before(&self.start)
    }

    /// The part of the span from `start` on.
    pub(super) fn starting_at(&self, start: &Bytes) -> Span {
        Span { start: (&self.start).max(start).clone(), end: self.end.clone() }
    }

    pub(super) fn intersection(&self, other: &Span) -> Span {
        let end = self.end.iter().chain(&other.end).min().cloned();
        Span { start: (&self.start).max(&other.start).clone(), end }
    }

    pub(super) fn range(&self, revision: i64) -> RangeRequest {
        let range_end = self.end.clone().unwrap_or(ZERO);
        RangeRequest { key: self.start.clone(), range_end, revision, ..RangeRequest::default() }
    }
}

/// The same keys as sorted spans that are not empty, and neither overlap nor touch.
pub(super) fn union(mut spans: Vec<Span>) -> Vec<Span> {
    spans.retain(|span| !span.is_empty());
    spans.sort_unstable_by(|left, right| left.start.cmp(&right.start));
    spans.dedup_by(|next, last| {
        let is_joined = last.end.as_ref().is_none_or(|end| *end >= next.start);
        if is_joined {
            last.end = last.end.take().zip(next.end.take()).map(|(last, next)| last.max(next));
        }
        is_joined
    });
    spans
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: &'static [u8], end: Option<&'static [u8]>) -> Span {
        Span { start: start.into(), end: end.map(Bytes::from) }
    }

    #[test]
    fn prefixes_of_0xff_have_no_end() {
        let of = |prefix: &'static [u8]| Span::of_prefix(&prefix.into());
        assert_eq!(of(b""), span(b"\0", None));
        assert_eq!(of(b"\0"), span(b"\0", Some(b"\x01")));
        assert_eq!(of(b"a\xff"), span(b"a\xff", Some(b"b")));
        assert_eq!(of(b"\xff\xff"), span(b"\xff\xff", None));
    }

    #[test]
    fn permissions_are_merged() {
        let permissions =
            [("x", "\0"), ("a", "c"), ("b", ""), ("c", "d"), ("e", ""), ("y", "z"), ("", "z")];
        let of =
            |(key, end): (&'static str, &'static str)| Span::of_permission(key.into(), end.into());
        let spans = permissions.into_iter().chain([("g", "f")]).filter_map(of).collect();
        let merged = [span(b"a", Some(b"d")), span(b"e", Some(b"e\0")), span(b"x", None)];
        assert_eq!(union(spans), merged);
    }
}
