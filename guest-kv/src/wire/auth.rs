//! Decoding of auth requests and of the caller's identity.
//!
//! As in Go, a `string` field that is not valid UTF-8 makes the message malformed.

use crate::wire::request::Span;
use crate::wire::{self, Content, Fields, Malformed};

const IDENTITY_FIELD: u32 = 18;
const BY_HOST_FIELD: u32 = 19;

/// instar.kv.Identity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Identity<'a> {
    pub user: &'a str,
    /// The auth revision at which the host authenticated the user.
    pub auth_revision: u64,
}

/// instar.kv.Asker, encoded after a request. If it is absent, the caller is an unauthenticated
/// client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Caller<'a> {
    pub identity: Option<Identity<'a>>,
    /// Whether the host issued the request internally. Such requests skip permission checks.
    pub internal: bool,
}

impl<'a> Caller<'a> {
    /// Merges one of the fields that follow a request, if it describes the caller.
    pub fn merge_field(&mut self, number: u32, content: Content<'a>) -> Result<(), Malformed> {
        match (number, content) {
            (IDENTITY_FIELD, Content::Bytes(message)) => {
                let identity = self.identity.get_or_insert_default();
                let mut fields = Fields::new(message);
                while let Some((number, content)) = fields.next()? {
                    match (number, content) {
                        (1, Content::Bytes(user)) => identity.user = utf8(user)?,
                        (2, Content::Varint(revision)) => identity.auth_revision = revision,
                        _ => {}
                    }
                }
            }
            (BY_HOST_FIELD, content) => content.boolean(&mut self.internal),
            _ => {}
        }
        Ok(())
    }

    /// Appends the caller's fields to an encoded request.
    pub fn append_to(&self, request: &mut Vec<u8>) {
        if let Some(identity) = &self.identity {
            let mut message = Vec::new();
            wire::put_bytes(&mut message, 1, identity.user.as_bytes());
            wire::put_int64(&mut message, 2, identity.auth_revision as i64);
            wire::put_message(request, IDENTITY_FIELD, &message);
        }
        wire::put_bool(request, BY_HOST_FIELD, self.internal);
    }
}

/// authpb.Permission.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Permission<'a> {
    /// Unknown values are preserved, as in etcd.
    pub kind: i32,
    pub key: &'a [u8],
    pub range_end: &'a [u8],
}

impl<'a> Permission<'a> {
    pub fn merge(&mut self, message: &'a [u8]) -> Result<(), Malformed> {
        let mut fields = Fields::new(message);
        while let Some((number, content)) = fields.next()? {
            match number {
                1 => content.enumeration(&mut self.kind),
                2 => content.bytes(&mut self.key),
                3 => content.bytes(&mut self.range_end),
                _ => {}
            }
        }
        Ok(())
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut message = Vec::new();
        wire::put_int64(&mut message, 1, i64::from(self.kind));
        wire::put_bytes(&mut message, 2, self.key);
        wire::put_bytes(&mut message, 3, self.range_end);
        message
    }
}

/// The password in a UserAdd or UserChangePassword request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NewPassword<'a> {
    /// The bcrypt hash, base64-encoded.
    pub hashed: &'a str,
    /// Whether the request contains a plaintext password, which must never enter the log.
    pub is_plain: bool,
}

/// A request that changes users, roles or permissions, or enables or disables authentication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthChange<'a> {
    Enable,
    Disable,
    AddUser { name: &'a str, password: NewPassword<'a>, no_password: bool },
    DeleteUser(&'a str),
    ChangePassword { name: &'a str, password: NewPassword<'a> },
    GrantRole { user: &'a str, role: &'a str },
    RevokeRole { user: &'a str, role: &'a str },
    AddRole(&'a str),
    DeleteRole(&'a str),
    GrantPermission { role: &'a str, permission: Option<Permission<'a>> },
    RevokePermission { role: &'a str, key: &'a [u8], range_end: &'a [u8] },
}

/// A read-only auth request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthQuery<'a> {
    Status,
    User(&'a str),
    Users,
    Role(&'a str),
    Roles,
}

impl<'a> AuthChange<'a> {
    /// Decodes a field of an InternalRaftRequest. Returns `None` for other request types.
    pub fn parse(number: u32, message: &'a [u8]) -> Result<Option<Self>, Malformed> {
        let fields = || strings(message);
        Ok(Some(match number {
            1000 => fields().map(|_| AuthChange::Enable)?,
            1011 => fields().map(|_| AuthChange::Disable)?,
            1100 => parse_add_user(message)?,
            1101 => AuthChange::DeleteUser(utf8(fields()?[0])?),
            1103 => {
                let [name, plain, hashed] = fields()?;
                let password = NewPassword { hashed: utf8(hashed)?, is_plain: !plain.is_empty() };
                AuthChange::ChangePassword { name: utf8(name)?, password }
            }
            1104 | 1105 => {
                let [user, role, _] = fields()?;
                let (user, role) = (utf8(user)?, utf8(role)?);
                match number {
                    1104 => AuthChange::GrantRole { user, role },
                    _ => AuthChange::RevokeRole { user, role },
                }
            }
            1200 => AuthChange::AddRole(utf8(fields()?[0])?),
            1201 => AuthChange::DeleteRole(utf8(fields()?[0])?),
            1203 => parse_grant_permission(message)?,
            1204 => {
                let [role, key, range_end] = fields()?;
                AuthChange::RevokePermission { role: utf8(role)?, key, range_end }
            }
            _ => return Ok(None),
        }))
    }
}

impl<'a> AuthQuery<'a> {
    /// Like `AuthChange::parse`.
    pub fn parse(number: u32, message: &'a [u8]) -> Result<Option<Self>, Malformed> {
        let variant: fn(&'a str) -> Self = match number {
            1013 => |_| AuthQuery::Status,
            1102 => AuthQuery::User,
            1106 => |_| AuthQuery::Users,
            1107 => |_| AuthQuery::Roles,
            1202 => AuthQuery::Role,
            _ => return Ok(None),
        };
        Ok(Some(variant(utf8(strings(message)?[0])?)))
    }
}

/// instar.kv.AuthCheck: a permission check for an operation that the host performs itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthCheck<'a> {
    Authenticated,
    Admin,
    Read(Span<'a>),
    RenewLease(i64),
}

impl<'a> AuthCheck<'a> {
    /// Returns `None` for an unknown check, so that it is never treated as granted.
    pub fn parse(message: &'a [u8]) -> Result<Option<Self>, Malformed> {
        let mut check = None;
        let mut fields = Fields::new(message);
        while let Some((number, content)) = fields.next()? {
            check = match (number, content) {
                (1, Content::Varint(1)) => Some(AuthCheck::Authenticated),
                (2, Content::Varint(1)) => Some(AuthCheck::Admin),
                (3, Content::Bytes(range)) => {
                    let [key, range_end, _] = strings(range)?;
                    Some(AuthCheck::Read(Span::new(key, range_end)))
                }
                (4, Content::Varint(lease)) => Some(AuthCheck::RenewLease(lease as i64)),
                _ => None,
            };
        }
        Ok(check)
    }
}

fn parse_add_user(message: &[u8]) -> Result<AuthChange<'_>, Malformed> {
    let (mut name, mut password, mut no_password) = ("", NewPassword::default(), false);
    let mut fields = Fields::new(message);
    while let Some((number, content)) = fields.next()? {
        let Content::Bytes(bytes) = content else { continue };
        match number {
            1 => name = utf8(bytes)?,
            2 => password.is_plain = !bytes.is_empty(),
            3 => {
                let mut options = Fields::new(bytes);
                while let Some((number, content)) = options.next()? {
                    if number == 1 {
                        content.boolean(&mut no_password);
                    }
                }
            }
            4 => password.hashed = utf8(bytes)?,
            _ => {}
        }
    }
    Ok(AuthChange::AddUser { name, password, no_password })
}

fn parse_grant_permission(message: &[u8]) -> Result<AuthChange<'_>, Malformed> {
    let (mut role, mut permission) = ("", None);
    let mut fields = Fields::new(message);
    while let Some((number, content)) = fields.next()? {
        match (number, content) {
            (1, Content::Bytes(name)) => role = utf8(name)?,
            (2, Content::Bytes(message)) => {
                permission.get_or_insert_with(Permission::default).merge(message)?;
            }
            _ => {}
        }
    }
    Ok(AuthChange::GrantPermission { role, permission })
}

/// Decodes fields 1 to 3 of a message in which they are strings or bytes. Missing fields are empty.
fn strings(message: &[u8]) -> Result<[&[u8]; 3], Malformed> {
    let mut strings: [&[u8]; 3] = [&[]; 3];
    let mut fields = Fields::new(message);
    while let Some((number, content)) = fields.next()? {
        if let Some(string) = strings.get_mut(number as usize - 1) {
            content.bytes(string);
        }
    }
    Ok(strings)
}

pub fn utf8(bytes: &[u8]) -> Result<&str, Malformed> {
    std::str::from_utf8(bytes).map_err(|_| Malformed)
}
