//! Decides whether a user's roles permit a span of keys.
//!
//! A state machine keeps nothing in memory between requests, and sorting thousands of permissions
//! for every request would cost many times more than the request itself. The check therefore
//! searches the index in `permitted`, role by role. It loads all of the user's permissions only
//! while that index is out of date.

use crate::auth::intervals::{Access, Intervals};
use crate::auth::{self, Role, User, permitted};
use crate::rejection::Rejection;
use crate::tables::Tables;
use crate::wire::auth::Caller;
use crate::wire::request::Span;

/// One user's permissions. They are loaded on demand, as a request checks its keys.
pub struct Grants {
    is_root: bool,
    roles: Vec<String>,
    is_indexed: bool,
    /// For each kind of access, the permitted keys that are known.
    known: [Option<Intervals>; 2],
}

impl Grants {
    pub fn of(tables: &impl Tables, caller: &Caller<'_>) -> Result<Grants, Rejection> {
        let identity = caller.identity.filter(|identity| identity.auth_revision != 0);
        let identity = identity.ok_or_else(Rejection::user_empty)?;
        let revision = auth::revision(tables);
        if identity.auth_revision < revision {
            return Err(Rejection::old_auth_revision());
        }
        let row = auth::user_row(tables, identity.user).ok_or_else(Rejection::permission_denied)?;
        let user = User::expect(&row);
        let is_root = user.is_root();
        let roles = user.roles.iter().map(|role| (*role).to_owned()).collect();
        let is_indexed = !is_root && permitted::is_current(tables, revision);
        Ok(Grants { is_root, roles, is_indexed, known: Default::default() })
    }

    /// If all keys of `span` are permitted, returns the end of a permitted interval that contains them.
    pub fn cover(&mut self, tables: &impl Tables, span: Span<'_>, access: Access) -> Option<&[u8]> {
        if self.is_root {
            return Some(&[]);
        }
        let known = &mut self.known[access as usize];
        if !self.is_indexed {
            return known.get_or_insert_with(|| load(tables, &self.roles, access)).cover(span);
        }
        let known = known.get_or_insert_default();
        while known.cover(span).is_none() {
            let gap = known.cover(Span { key: span.key, end: None }).unwrap_or(span.key);
            let mut roles = self.roles.iter();
            let (start, end) =
                roles.find_map(|role| permitted::around(tables, role, access, gap))?;
            known.add(start, end);
        }
        known.cover(span)
    }
}

fn load(tables: &impl Tables, roles: &[String], access: Access) -> Intervals {
    let mut intervals = Intervals::default();
    for row in roles.iter().filter_map(|role| auth::role_row(tables, role)) {
        for permission in &Role::expect(&row).permissions {
            intervals.permit(permission, access);
        }
    }
    intervals
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::intervals::READ_WRITE;
    use crate::memory::MemoryTables;
    use crate::wire::auth::Permission;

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

    fn grants_of(roles: &[&str], is_indexed: bool) -> Grants {
        let roles = roles.iter().map(|role| (*role).to_owned()).collect();
        Grants { is_root: false, roles, is_indexed, known: Default::default() }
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
            auth::bump_revision(&mut tables);
            permitted::step(&mut tables);
            assert_eq!(permitted::check(&tables, &[]), Ok(None));
            let mut later = grants_of(&["one", "deleted", "other"], true);
            let mut loaded = grants_of(&["one", "deleted", "other"], false);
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
                for grants in [&mut grants_of(&["one", "other"], true), &mut later, &mut loaded] {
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
        intervals
            .permit(&Permission { kind: READ_WRITE, key: b"", range_end: b"\0" }, Access::Read);
        assert_eq!(intervals.cover(Span::new(b"a", b"")), None);
    }
}
