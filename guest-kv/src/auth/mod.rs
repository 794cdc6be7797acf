//! The auth store: users, roles, permissions and the enabled flag (server/auth/store.go).
//!
//! Everything is stored in the `meta` table. The values match etcd's `auth`, `authUsers` and
//! `authRoles` buckets byte for byte:
//! - `authEnabled`: one byte, 1 or 0. The state row caches it, so other requests read nothing here
//!   while authentication is disabled.
//! - `authRevision`: 8 bytes big-endian, incremented by every change. A missing row means 1, etcd's
//!   initial value.
//! - `authUsers/<name>`: authpb.User.
//! - `authRoles/<name>`: authpb.Role.
//!
//! Instar adds the permission index (see `permitted` and `by_key`) and the row `tokensEnded`, which holds the
//! auth revision (8 bytes) at which authentication was last disabled.
//!
//! Permission checks are in `permission`.

mod by_key;
mod grants;
mod intervals;
pub mod permission;
pub mod permitted;

use std::convert::Infallible;
use std::ops::ControlFlow;

pub use self::intervals::{Access, READ_WRITE};
use crate::mvcc::state::State;
use crate::rejection::Rejection;
use crate::tables::{META, Tables, corrupt, prefix_end, scan_all};
use crate::wire::auth::{AuthChange, AuthQuery, NewPassword, Permission, utf8};
use crate::wire::{self, Content, Fields, Malformed};

/// The maximum length of a user or role name, in bytes. A longer name is not a valid bbolt key and
/// would break backups.
pub const NAME_BYTES_MAX: usize = 32_768;
/// Users or roles per scan.
const PAGE_ROWS: u32 = 1000;

const ENABLED_KEY: &[u8] = b"authEnabled";
const REVISION_KEY: &[u8] = b"authRevision";
const TOKENS_ENDED_KEY: &[u8] = b"tokensEnded";
const USERS: &[u8] = b"authUsers/";
const ROLES: &[u8] = b"authRoles/";

/// The name of the user that must exist while authentication is enabled, and of the role that has
/// every permission.
pub const ROOT: &str = "root";

/// The permission reported for the root role, regardless of its grants.
const ROOT_PERMISSION: Permission<'static> =
    Permission { kind: READ_WRITE, key: &[], range_end: &[0] };

/// The `roles`, `users` or `perm` field of a response.
const LISTED_FIELD: u32 = 2;

/// authpb.User.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User<'a> {
    pub name: &'a str,
    /// The bcrypt hash; empty if the user has no password.
    pub password: &'a [u8],
    /// In ascending order.
    pub roles: Vec<&'a str>,
    /// The `no_password` option; `None` for users created by old etcd versions.
    pub no_password: Option<bool>,
}

impl<'a> User<'a> {
    fn parse(row: &'a [u8]) -> Result<Self, Malformed> {
        let mut user = User::default();
        let mut fields = Fields::new(row);
        while let Some((number, content)) = fields.next()? {
            match (number, content) {
                (1, Content::Bytes(name)) => user.name = utf8(name)?,
                (2, Content::Bytes(password)) => user.password = password,
                (3, Content::Bytes(role)) => user.roles.push(utf8(role)?),
                (4, Content::Bytes(options)) => {
                    let no_password = user.no_password.get_or_insert_default();
                    let mut fields = Fields::new(options);
                    while let Some((number, content)) = fields.next()? {
                        if number == 1 {
                            content.boolean(no_password);
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(user)
    }

    /// Decodes a stored row. Panics if it is corrupt.
    pub fn expect(row: &'a [u8]) -> Self {
        User::parse(row).unwrap_or_else(|_| corrupt("invalid user in the meta table"))
    }

    pub fn has_role(&self, role: &str) -> bool {
        self.roles.contains(&role)
    }

    pub fn is_root(&self) -> bool {
        self.has_role(ROOT)
    }

    fn put<T: Tables>(&self, tables: &mut T) {
        let mut row = Vec::new();
        wire::put_bytes(&mut row, 1, self.name.as_bytes());
        wire::put_bytes(&mut row, 2, self.password);
        for role in &self.roles {
            wire::put_message(&mut row, 3, role.as_bytes());
        }
        if let Some(no_password) = self.no_password {
            let mut options = Vec::new();
            wire::put_bool(&mut options, 1, no_password);
            wire::put_message(&mut row, 4, &options);
        }
        tables.put(META, &row_key(USERS, self.name), &row);
    }
}

/// The role names in a user's row. For a user with many roles, this is much cheaper than decoding a [`User`].
fn role_names(user_row: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut fields = Fields::new(user_row);
    let next = move || fields.next().unwrap_or_else(|_| corrupt("invalid user in the meta table"));
    std::iter::from_fn(next).filter_map(|field| match field {
        (3, Content::Bytes(role)) => Some(role),
        _ => None,
    })
}

/// authpb.Role.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Role<'a> {
    name: &'a str,
    /// Sorted by key.
    pub permissions: Vec<Permission<'a>>,
}

impl<'a> Role<'a> {
    fn parse(row: &'a [u8]) -> Result<Self, Malformed> {
        let mut role = Role::default();
        let mut fields = Fields::new(row);
        while let Some((number, content)) = fields.next()? {
            match (number, content) {
                (1, Content::Bytes(name)) => role.name = utf8(name)?,
                (2, Content::Bytes(message)) => {
                    let mut permission = Permission::default();
                    permission.merge(message)?;
                    role.permissions.push(permission);
                }
                _ => {}
            }
        }
        Ok(role)
    }

    /// Decodes a stored row. Panics if it is corrupt.
    pub fn expect(row: &'a [u8]) -> Self {
        Role::parse(row).unwrap_or_else(|_| corrupt("invalid role in the meta table"))
    }

    fn put<T: Tables>(&self, tables: &mut T) {
        let mut row = Vec::new();
        wire::put_bytes(&mut row, 1, self.name.as_bytes());
        for permission in &self.permissions {
            wire::put_message(&mut row, 2, &permission.encode());
        }
        tables.put(META, &row_key(ROLES, self.name), &row);
    }
}

pub fn is_enabled<T: Tables>(tables: &T) -> bool {
    tables.get(META, ENABLED_KEY, |row| row == [1]).unwrap_or(false)
}

/// Returns the auth revision.
pub fn revision<T: Tables>(tables: &T) -> u64 {
    let revision = tables.get(META, REVISION_KEY, |row| row.try_into().map(u64::from_be_bytes));
    match revision {
        None => 1,
        // etcd treats a stored 0 as uninitialised and raises it to 1 at startup.
        Some(Ok(revision)) => revision.max(1),
        Some(Err(_)) => corrupt("auth revision has the wrong length"),
    }
}

pub fn user_row<T: Tables>(tables: &T, name: &str) -> Option<Vec<u8>> {
    tables.get(META, &row_key(USERS, name), <[u8]>::to_vec)
}

pub fn role_row<T: Tables>(tables: &T, name: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    tables.get(META, &[ROLES, name.as_ref()].concat(), <[u8]>::to_vec)
}

/// Applies a change, validating it in etcd's order. Returns the new state; the response has only a
/// header.
pub fn change<T: Tables>(
    tables: &mut T,
    state: State,
    change: &AuthChange<'_>,
) -> Result<State, Rejection> {
    let role = match change {
        AuthChange::DeleteRole(role)
        | AuthChange::GrantPermission { role, .. }
        | AuthChange::RevokePermission { role, .. } => Some(*role),
        _ => None,
    };
    permitted::keep_current(tables, role, |tables| change_rows(tables, state, change))?;
    Ok(match change {
        AuthChange::Enable if !state.auth_enabled => set_enabled(tables, state, true),
        AuthChange::Disable if state.auth_enabled => set_enabled(tables, state, false),
        _ => state,
    })
}

/// Increments the auth revision, so that the hosts look up each user again.
pub fn announce_change<T: Tables>(tables: &mut T) {
    let Ok(()) = permitted::keep_current(tables, None, |tables| {
        bump_revision(tables);
        Ok::<_, Infallible>(())
    });
}

fn change_rows<T: Tables>(
    tables: &mut T,
    state: State,
    change: &AuthChange<'_>,
) -> Result<(), Rejection> {
    match change {
        AuthChange::Enable if state.auth_enabled => {}
        AuthChange::Enable => check_root(tables)?,
        AuthChange::Disable if !state.auth_enabled => {}
        AuthChange::Disable => {
            bump_revision(tables);
            tables.put(META, TOKENS_ENDED_KEY, &revision(tables).to_be_bytes());
        }
        AuthChange::DeleteUser(ROOT)
        | AuthChange::DeleteRole(ROOT)
        | AuthChange::RevokeRole { user: ROOT, role: ROOT }
            if state.auth_enabled =>
        {
            return Err(Rejection::invalid_auth_management());
        }
        AuthChange::AddUser { name, password, no_password } => {
            add_user(tables, name, password, *no_password)?;
        }
        AuthChange::DeleteUser(name) => delete_user(tables, name)?,
        AuthChange::ChangePassword { name, password } => change_password(tables, name, password)?,
        AuthChange::GrantRole { user, role } => grant_role(tables, user, role)?,
        AuthChange::RevokeRole { user, role } => revoke_role(tables, user, role)?,
        AuthChange::AddRole(name) => add_role(tables, name)?,
        AuthChange::DeleteRole(name) => delete_role(tables, name)?,
        AuthChange::GrantPermission { role, permission } => {
            grant_permission(tables, role, permission.as_ref())?;
        }
        AuthChange::RevokePermission { role, key, range_end } => {
            revoke_permission(tables, role, key, range_end)?;
        }
    }
    Ok(())
}

/// Serves an auth query. Returns the response body.
pub fn query<T: Tables>(
    tables: &T,
    state: &State,
    query: &AuthQuery<'_>,
) -> Result<Vec<u8>, Rejection> {
    let mut body = Vec::new();
    match query {
        AuthQuery::Status => {
            wire::put_bool(&mut body, 2, state.auth_enabled);
            wire::put_int64(&mut body, 3, revision(tables) as i64);
        }
        AuthQuery::User(name) => {
            let row = user_row(tables, name).ok_or_else(Rejection::user_not_found)?;
            for role in User::expect(&row).roles {
                wire::put_message(&mut body, LISTED_FIELD, role.as_bytes());
            }
        }
        AuthQuery::Role(name) => {
            let row = role_row(tables, name).ok_or_else(Rejection::role_not_found)?;
            let permissions = match *name {
                ROOT => vec![ROOT_PERMISSION],
                _ => Role::expect(&row).permissions,
            };
            for permission in permissions {
                wire::put_message(&mut body, LISTED_FIELD, &permission.encode());
            }
        }
        AuthQuery::Users => list(tables, USERS, &mut body),
        AuthQuery::Roles => list(tables, ROLES, &mut body),
    }
    Ok(body)
}

/// Returns an encoded instar.kv.AuthUser, which the host uses to authenticate the user `name`.
pub fn identify<T: Tables>(tables: &T, state: &State, name: &str) -> Vec<u8> {
    let mut body = Vec::new();
    wire::put_bool(&mut body, 1, state.auth_enabled);
    wire::put_int64(&mut body, 2, revision(tables) as i64);
    if let Some(row) = user_row(tables, name) {
        wire::put_bool(&mut body, 3, true);
        let user = User::expect(&row);
        wire::put_bytes(&mut body, 4, user.password);
        wire::put_bool(&mut body, 5, user.no_password == Some(true));
    }
    if let Some(Ok(ended)) = tables.get(META, TOKENS_ENDED_KEY, |row| row.try_into()) {
        wire::put_int64(&mut body, 6, i64::from_be_bytes(ended));
    }
    body
}

/// Whether an auth row of `meta` is well formed, or `None` if `key` is not one of etcd's auth keys.
pub fn is_row(key: &[u8], row: &[u8]) -> Option<bool> {
    // Leaves ample room to increment without overflow.
    const REVISION_MAX: u64 = 1 << 62;
    if key == ENABLED_KEY {
        return Some(matches!(row, [0 | 1]));
    }
    if key == REVISION_KEY {
        return Some(row.try_into().is_ok_and(|row| u64::from_be_bytes(row) <= REVISION_MAX));
    }
    let (name, found) = match (key.strip_prefix(USERS), key.strip_prefix(ROLES)) {
        (Some(name), _) => (name, User::parse(row).map(|user| user.name)),
        (_, Some(name)) => (name, Role::parse(row).map(|role| role.name)),
        _ => return None,
    };
    Some(!name.is_empty() && found.is_ok_and(|found| found.as_bytes() == name))
}

fn set_enabled<T: Tables>(tables: &mut T, state: State, auth_enabled: bool) -> State {
    tables.put(META, ENABLED_KEY, &[u8::from(auth_enabled)]);
    let state = State { auth_enabled, ..state };
    state.write(tables);
    state
}

fn bump_revision<T: Tables>(tables: &mut T) {
    let revision = revision(tables) + 1;
    tables.put(META, REVISION_KEY, &revision.to_be_bytes());
}

/// Without a root user that has the root role, authentication could never be disabled again.
fn check_root<T: Tables>(tables: &T) -> Result<(), Rejection> {
    let row = user_row(tables, ROOT).ok_or_else(Rejection::root_user_missing)?;
    if User::expect(&row).is_root() { Ok(()) } else { Err(Rejection::root_role_missing()) }
}

fn add_user<T: Tables>(
    tables: &mut T,
    name: &str,
    password: &NewPassword<'_>,
    no_password: bool,
) -> Result<(), Rejection> {
    if name.is_empty() {
        return Err(Rejection::user_empty());
    }
    if user_row(tables, name).is_some() {
        return Err(Rejection::user_exists());
    }
    let password = if no_password { Vec::new() } else { decode(password)? };
    let no_password = Some(no_password);
    User { name, password: &password, roles: Vec::new(), no_password }.put(tables);
    bump_revision(tables);
    Ok(())
}

fn delete_user<T: Tables>(tables: &mut T, name: &str) -> Result<(), Rejection> {
    user_row(tables, name).ok_or_else(Rejection::user_not_found)?;
    tables.delete(META, &row_key(USERS, name));
    bump_revision(tables);
    Ok(())
}

/// An empty password removes the current one. For a `no_password` user the new password is silently
/// ignored.
fn change_password<T: Tables>(
    tables: &mut T,
    name: &str,
    password: &NewPassword<'_>,
) -> Result<(), Rejection> {
    let row = user_row(tables, name).ok_or_else(Rejection::user_not_found)?;
    let user = User::expect(&row);
    let password = if user.no_password == Some(true) { Vec::new() } else { decode(password)? };
    User { password: &password, ..user }.put(tables);
    bump_revision(tables);
    Ok(())
}

/// The root role can be granted even if it was never created.
fn grant_role<T: Tables>(tables: &mut T, user: &str, role: &str) -> Result<(), Rejection> {
    let row = user_row(tables, user).ok_or_else(Rejection::user_not_found)?;
    if role != ROOT {
        role_row(tables, role).ok_or_else(Rejection::role_not_found)?;
    }
    let mut user = User::expect(&row);
    if !user.has_role(role) {
        user.roles.push(role);
        user.roles.sort_unstable();
        user.put(tables);
        bump_revision(tables);
    }
    Ok(())
}

fn revoke_role<T: Tables>(tables: &mut T, user: &str, role: &str) -> Result<(), Rejection> {
    let row = user_row(tables, user).ok_or_else(Rejection::user_not_found)?;
    let mut user = User::expect(&row);
    if !user.has_role(role) {
        return Err(Rejection::role_not_granted());
    }
    user.roles.retain(|granted| *granted != role);
    user.put(tables);
    bump_revision(tables);
    Ok(())
}

fn add_role<T: Tables>(tables: &mut T, name: &str) -> Result<(), Rejection> {
    if name.is_empty() {
        return Err(Rejection::role_empty());
    }
    if role_row(tables, name).is_some() {
        return Err(Rejection::role_exists());
    }
    Role { name, permissions: Vec::new() }.put(tables);
    bump_revision(tables);
    Ok(())
}

/// Deletes a role and revokes it from all users.
fn delete_role<T: Tables>(tables: &mut T, name: &str) -> Result<(), Rejection> {
    role_row(tables, name).ok_or_else(Rejection::role_not_found)?;
    let mut rows = Vec::new();
    visit(tables, USERS, &mut |_, row| {
        if User::expect(row).has_role(name) {
            rows.push(row.to_vec());
        }
    });
    tables.delete(META, &row_key(ROLES, name));
    for row in rows {
        let mut user = User::expect(&row);
        user.roles.retain(|granted| *granted != name);
        user.put(tables);
    }
    bump_revision(tables);
    Ok(())
}

/// As in etcd, only the first permission with the same start key is considered for an update. If
/// several share that key, the role can end up with the same range twice.
fn grant_permission<T: Tables>(
    tables: &mut T,
    role: &str,
    permission: Option<&Permission<'_>>,
) -> Result<(), Rejection> {
    let new = *permission.ok_or_else(Rejection::permission_not_given)?;
    let is_range = matches!(new.range_end, [] | [0]) || new.key < new.range_end;
    if new.key.is_empty() || !is_range {
        return Err(Rejection::invalid_auth_management());
    }
    let row = role_row(tables, role).ok_or_else(Rejection::role_not_found)?;
    let mut role = Role::expect(&row);
    let position = role.permissions.partition_point(|old| old.key < new.key);
    match role.permissions.get_mut(position) {
        Some(old) if old.key == new.key && old.range_end == new.range_end => old.kind = new.kind,
        _ => {
            let insert_at = role.permissions.partition_point(|old| old.key <= new.key);
            role.permissions.insert(insert_at, new);
        }
    }
    role.put(tables);
    bump_revision(tables);
    Ok(())
}

fn revoke_permission<T: Tables>(
    tables: &mut T,
    role: &str,
    key: &[u8],
    range_end: &[u8],
) -> Result<(), Rejection> {
    let row = role_row(tables, role).ok_or_else(Rejection::role_not_found)?;
    let mut role = Role::expect(&row);
    let before = role.permissions.len();
    role.permissions.retain(|granted| granted.key != key || granted.range_end != range_end);
    if role.permissions.len() == before {
        return Err(Rejection::permission_not_granted());
    }
    role.put(tables);
    bump_revision(tables);
    Ok(())
}

pub fn visit_users<T: Tables>(tables: &T, visitor: &mut dyn FnMut(&User<'_>)) {
    visit(tables, USERS, &mut |_, row| visitor(&User::expect(row)));
}

/// Appends the names of all users or all roles.
fn list<T: Tables>(tables: &T, prefix: &[u8], body: &mut Vec<u8>) {
    visit(tables, prefix, &mut |name, _| wire::put_message(body, LISTED_FIELD, name));
}

/// Calls `visitor` with the name and row of each user or role.
fn visit<T: Tables>(tables: &T, prefix: &[u8], visitor: &mut dyn FnMut(&[u8], &[u8])) {
    let _ = scan_all(tables, META, prefix, &prefix_end(prefix), PAGE_ROWS, &mut |key, row| {
        visitor(&key[prefix.len()..], row);
        ControlFlow::Continue(())
    });
}

fn row_key(prefix: &[u8], name: &str) -> Vec<u8> {
    [prefix, name.as_bytes()].concat()
}

fn decode(password: &NewPassword<'_>) -> Result<Vec<u8>, Rejection> {
    decode_base64(password.hashed).ok_or_else(Rejection::not_base64)
}

/// Decodes like Go's standard encoding: padding is required and line breaks are skipped.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let (mut digits, mut padding, mut bits) = (0, 0, 0u32);
    for byte in text.bytes().filter(|byte| !matches!(byte, b'\r' | b'\n')) {
        let digit = match byte {
            b'A'..=b'Z' => byte - b'A',
            b'a'..=b'z' => byte - b'a' + 26,
            b'0'..=b'9' => byte - b'0' + 52,
            b'+' => 62,
            b'/' => 63,
            b'=' => {
                padding += 1;
                continue;
            }
            _ => return None,
        };
        if padding > 0 {
            return None;
        }
        bits = bits << 6 | u32::from(digit);
        digits += 1;
        match digits % 4 {
            1 => {}
            2 => bytes.push((bits >> 4) as u8),
            3 => bytes.push((bits >> 2) as u8),
            _ => bytes.push(bits as u8),
        }
    }
    (padding < 3 && (digits + padding) % 4 == 0).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_decoding_matches_go() {
        let cases: [(&str, Option<&[u8]>); 16] = [
            ("", Some(b"")),
            ("JDJhJDEw", Some(b"$2a$10")),
            ("+/+/", Some(&[0xfb, 0xff, 0xbf])),
            ("YQ==", Some(b"a")),
            ("YWI=", Some(b"ab")),
            ("YR==", Some(b"a")),
            ("Y\nQ=\r\n=\n", Some(b"a")),
            ("YQ", None),
            ("YQ=", None),
            ("YWI", None),
            ("Y===", None),
            ("====", None),
            ("YWJj=", None),
            ("YQ==YQ==", None),
            ("YW-j", None),
            ("YW j", None),
        ];
        for (text, bytes) in cases {
            assert_eq!(decode_base64(text).as_deref(), bytes, "{text:?}");
        }
    }

    #[test]
    fn malformed_rows_are_detected() {
        let user = [0x0a, 1, b'u', 0x1a, 1, b'r', 0x22, 0];
        let rows: [(&[u8], &[u8], Option<bool>); 14] = [
            (b"authEnabled", &[1], Some(true)),
            (b"authEnabled", &[2], Some(false)),
            (b"authEnabled", &[], Some(false)),
            (b"authRevision", &7u64.to_be_bytes(), Some(true)),
            (b"authRevision", &u64::MAX.to_be_bytes(), Some(false)),
            (b"authRevision", &[7], Some(false)),
            (b"authUsers/u", &user, Some(true)),
            (b"authUsers/v", &user, Some(false)),
            (b"authUsers/u", &user[..6], Some(true)),
            (b"authUsers/u", &user[..5], Some(false)),
            (b"authUsers/", b"", Some(false)),
            (b"authRoles/u", &user[..3], Some(true)),
            (b"authRoles/\xff", &[0x0a, 1, 0xff], Some(false)),
            (b"scheduledCompactRev", b"", None),
        ];
        for (key, row, expected) in rows {
            assert_eq!(is_row(key, row), expected, "{key:?} {row:?}");
        }
    }
}
