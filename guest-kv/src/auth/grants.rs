//! Decides whether a user's roles permit a span of keys.
//!
//! A state machine keeps nothing between requests, and sorting thousands of permissions for each would
//! cost many times the request. So a search reads the roles' rows in place, keeps only the permissions
//! that overlap its span, and ends once they cover it. A request that needs many searches loads all.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::ops::ControlFlow;

use crate::auth::{self, User};
use crate::rejection::Rejection;
use crate::tables::Tables;
use crate::wire::auth::{Caller, Permission};
use crate::wire::request::Span;

const READ_WRITE: i32 = 2;
/// Loading all permissions costs about as much as this many searches.
const SEARCHES: u32 = 16;
const ALL_KEYS: Span<'static> = Span { key: &[], end: Some(&[]) };

/// The values are those of authpb.Permission.Type.
#[derive(Debug, Clone, Copy)]
pub enum Access {
    Read = 0,
    Write = 1,
}

/// The permissions of one user, as far as a request has needed them.
pub struct Grants {
    is_root: bool,
    roles: Vec<String>,
    /// For each kind of access: the permitted keys that are known, and the searches so far.
    known: [(Intervals, u32); 2],
}

impl Grants {
    pub fn of(tables: &impl Tables, caller: &Caller<'_>) -> Result<Grants, Rejection> {
        let identity = caller.identity.filter(|identity| identity.auth_revision != 0);
        let identity = identity.ok_or_else(Rejection::user_empty)?;
        if identity.auth_revision < auth::revision(tables) {
            return Err(Rejection::old_auth_revision());
        }
        let row = auth::user_row(tables, identity.user).ok_or_else(Rejection::permission_denied)?;
        let user = User::expect(&row);
        let roles = user.roles.iter().map(|role| (*role).to_owned()).collect();
        Ok(Grants { is_root: user.is_root(), roles, known: Default::default() })
    }

    /// If all keys of `span` are permitted, returns the end of a permitted interval that contains them.
    pub fn cover(&mut self, tables: &impl Tables, span: Span<'_>, access: Access) -> Option<&[u8]> {
        if self.is_root {
            return Some(&[]);
        }
        let (known, searches) = &mut self.known[access as usize];
        if *searches < SEARCHES && known.cover(span).is_none() {
            *searches += 1;
            let wanted = if *searches == SEARCHES { ALL_KEYS } else { span };
            let mut keep = |permission: &Permission<'_>| {
                let grants_access = [access as i32, READ_WRITE].contains(&permission.kind);
                if grants_access && overlaps(permission, wanted) {
                    known.add(permission);
                    if known.cover(wanted).is_some() {
                        return ControlFlow::Break(());
                    }
                }
                ControlFlow::Continue(())
            };
            let mut roles = self.roles.iter();
            let _ = roles.try_for_each(|role| auth::visit_permissions(tables, role, &mut keep));
        }
        known.cover(span)
    }
}

/// Whether a permission may have a key of `span`, or its start.
fn overlaps(permission: &Permission<'_>, span: Span<'_>) -> bool {
    let Span { key, end } = Span::new(permission.key, permission.range_end);
    let ends_after_start = match end {
        None => key >= span.key,
        Some(end) => end.is_empty() || end > span.key,
    };
    ends_after_start && (span.end.is_some_and(|end| end.is_empty() || key < end) || key <= span.key)
}

/// Intervals of keys that neither overlap nor touch, as start -> exclusive end (empty if unbounded).
#[derive(Debug, Default)]
struct Intervals(BTreeMap<Vec<u8>, Vec<u8>>);

impl Intervals {
    fn add(&mut self, permission: &Permission<'_>) {
        let mut start = permission.key.to_vec();
        let mut end = match Span::new(permission.key, permission.range_end).end {
            None => [permission.key, &[0]].concat(),
            Some(end) => end.to_vec(),
        };
        // Old etcd versions accepted ranges with an empty start key, which never granted anything.
        if start.is_empty() || !is_before(&start, &end) {
            return;
        }
        // Each turn absorbs the last interval that begins at or before the end, while it reaches this one.
        loop {
            let limit = if end.is_empty() { Unbounded } else { Included(&end[..]) };
            let last = self.0.range::<[u8], _>((Unbounded, limit)).next_back();
            let touching = last.filter(|(_, its_end)| its_end.is_empty() || **its_end >= start);
            let Some(its_start) = touching.map(|(its_start, _)| its_start.clone()) else { break };
            let its_end = self.0.remove(&its_start).expect("it was just found");
            if !end.is_empty() && is_before(&end, &its_end) {
                end = its_end;
            }
            start = start.min(its_start);
        }
        self.0.insert(start, end);
    }

    /// The end of the interval that has every key of `span`.
    fn cover(&self, span: Span<'_>) -> Option<&[u8]> {
        let (_, end) = self.0.range::<[u8], _>((Unbounded, Included(span.key))).next_back()?;
        let has_rest = match span.end {
            None => true,
            Some(last) => end.is_empty() || (!last.is_empty() && last <= &end[..]),
        };
        (is_before(span.key, end) && has_rest).then_some(end)
    }
}

fn is_before(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Role;
    use crate::memory::MemoryTables;

    const KEYS: [&[u8]; 8] = [b"\0", b"a", b"a\0", b"a\0\0", b"b", b"b\0", b"c", b"\xff"];
    const ENDS: [&[u8]; 8] = [b"", b"\0", b"a\0", b"a\0\0", b"b", b"b\0", b"c", b"\xff"];

    fn all() -> Vec<(&'static [u8], &'static [u8])> {
        KEYS.iter().flat_map(|key| ENDS.iter().map(|end| (*key, *end))).collect()
    }

    fn has(key: &[u8], range_end: &[u8], at: &[u8]) -> bool {
        match range_end {
            b"" => at == key,
            b"\0" => at >= key,
            end => at >= key && at < end,
        }
    }

    fn grants_of(roles: &[&str]) -> Grants {
        let roles = roles.iter().map(|role| (*role).to_owned()).collect();
        Grants { is_root: false, roles, known: Default::default() }
    }

    /// Tests every pair of permissions against every span, as a request's first and as a later one. Any
    /// gap starts at one of `KEYS` or at its successor.
    #[test]
    fn span_is_covered_only_if_all_its_keys_are() {
        let mut tables = MemoryTables::default();
        for (one, other) in
            all().into_iter().flat_map(|one| all().into_iter().map(move |it| (one, it)))
        {
            for (name, (key, range_end)) in [("one", one), ("other", other)] {
                let permissions = vec![Permission { kind: Access::Read as i32, key, range_end }];
                Role { name, permissions }.put(&mut tables);
            }
            let mut later = grants_of(&["one", "deleted", "other"]);
            for (key, range_end) in all() {
                let is_covered = |at: &[u8]| has(one.0, one.1, at) || has(other.0, other.1, at);
                let expected = is_covered(key)
                    && KEYS.iter().all(|at| {
                        let successor = [*at, b"\0"].concat();
                        [*at, &successor]
                            .iter()
                            .all(|at| !has(key, range_end, at) || is_covered(at))
                    });
                let span = Span::new(key, range_end);
                for grants in [&mut grants_of(&["one", "other"]), &mut later] {
                    let covered = grants.cover(&tables, span, Access::Read).is_some();
                    assert_eq!(covered, expected, "{key:?} {range_end:?} of {one:?}, {other:?}");
                }
                assert_eq!(later.cover(&tables, span, Access::Write), None);
            }
        }
    }

    #[test]
    fn empty_start_key_grants_nothing() {
        let mut intervals = Intervals::default();
        intervals.add(&Permission { kind: READ_WRITE, key: b"", range_end: b"\0" });
        assert_eq!(intervals.cover(Span::new(b"a", b"")), None);
    }
}
