//! Decides whether a user's roles permit a span of keys.
//!
//! A state machine keeps nothing in memory between requests, and sorting thousands of permissions
//! for every request would cost many times more than the request itself. The check therefore
//! searches the index in `permitted`, role by role. For a user with many roles, it first tries the
//! intervals that start just before the key (`by_key`). It loads all of the user's permissions only
//! while the index is out of date.

use std::range::Range;

use crate::auth::intervals::{Access, Intervals};
use crate::auth::{self, ROOT, Role, by_key, permitted, role_names};
use crate::rejection::Rejection;
use crate::tables::Tables;
use crate::wire::auth::Caller;
use crate::wire::request::Span;

/// `by_key` gets one try for this many roles of the user. If all tries fail, as for a denied key, they have added
/// an eighth to the cost of searching each role.
const ROLES_PER_TRY: usize = 8;

/// One user's permissions. They are loaded on demand, as a request checks its keys.
pub struct Grants {
    is_root: bool,
    roles: Roles,
    is_indexed: bool,
    /// How many intervals to try in `by_key`; 0 while that is out of date.
    tries: usize,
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
        let user_row =
            auth::user_row(tables, identity.user).ok_or_else(Rejection::permission_denied)?;
        let roles = Roles::new(user_row);
        let is_root = roles.names().any(|role| role == ROOT.as_bytes());
        let is_indexed = !is_root && permitted::is_current(tables, revision);
        let tries = roles.places.len() / ROLES_PER_TRY;
        let has_copy = is_indexed && tries > 0 && by_key::is_current(tables, revision);
        let tries = if has_copy { tries } else { 0 };
        Ok(Grants { is_root, roles, is_indexed, tries, known: Default::default() })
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
            let has_role = |name: &[u8]| self.roles.contains(name);
            let in_role = |role| permitted::around(tables, role, access, gap);
            let (start, end) = by_key::around(tables, access, gap, self.tries, has_role)
                .or_else(|| self.roles.names().find_map(in_role))?;
            known.add(start, end);
        }
        known.cover(span)
    }
}

/// The names of a user's roles. They stay in the user's row, because copying hundreds of them would cost more
/// than the request.
struct Roles {
    user_row: Vec<u8>,
    /// Where each name is in the row. The names ascend.
    places: Vec<Range<usize>>,
}

impl Roles {
    fn new(user_row: Vec<u8>) -> Roles {
        let places = role_names(&user_row).filter_map(|name| user_row.subslice_range(name));
        Roles { places: places.collect(), user_row }
    }

    fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.places.iter().map(|place| &self.user_row[*place])
    }

    fn contains(&self, name: &[u8]) -> bool {
        self.places.binary_search_by(|place| self.user_row[*place].cmp(name)).is_ok()
    }
}

fn load(tables: &impl Tables, roles: &Roles, access: Access) -> Intervals {
    let mut intervals = Intervals::default();
    for row in roles.names().filter_map(|role| auth::role_row(tables, role)) {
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

    fn grants_of(roles: &[&str], is_indexed: bool, tries: usize) -> Grants {
        let mut user_row = Vec::new();
        roles.iter().for_each(|role| crate::wire::put_message(&mut user_row, 3, role.as_bytes()));
        Grants {
            is_root: false,
            roles: Roles::new(user_row),
            is_indexed,
            tries,
            known: Default::default(),
        }
    }

    /// Tests every pair of permissions against every span, as a request's first and as a later one. Any
    /// gap starts at one of `KEYS` or at its successor.
    #[test]
    fn span_is_covered_only_if_all_its_keys_are() {
        let mut tables = MemoryTables::default();
        let permissions = vec![Permission { kind: READ_WRITE, key: b"a\0", range_end: b"\0" }];
        Role { name: "not granted", permissions }.put(&mut tables);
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
            let mut later = grants_of(&["deleted", "one", "other"], true, 1);
            let mut loaded = grants_of(&["deleted", "one", "other"], false, 0);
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
                let [by_role, by_key] =
                    &mut [0, 3].map(|it| grants_of(&["one", "other"], true, it));
                for grants in [by_role, by_key, &mut later, &mut loaded] {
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
