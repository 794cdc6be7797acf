//! Decoding of the requests for tenants (`instar/tenant.proto`).

use crate::wire::auth::utf8;
use crate::wire::{self, Content, Fields, Malformed};

/// instar.v1.TenantLimits. In a request, 0 means that a limit is not given.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    pub bytes: u64,
    pub history_bytes: u64,
    pub keys: u64,
    pub leases: u64,
    /// Connections, watchers and bytes per second, which the host enforces.
    pub for_host: [u64; 3],
}

impl Limits {
    /// Overwrites the limits that are non-zero in `message`, and keeps the others.
    pub fn merge(&mut self, message: &[u8]) -> Result<(), Malformed> {
        let [connections, watchers, rate] = &mut self.for_host;
        let Self { bytes, history_bytes, keys, leases, .. } = self;
        merge_numbers(
            message,
            &mut [bytes, history_bytes, keys, leases, connections, watchers, rate],
        )
    }

    pub fn encode(&self) -> Vec<u8> {
        let Self { bytes, history_bytes, keys, leases, for_host: [connections, watchers, rate] } =
            *self;
        encode_numbers(&[bytes, history_bytes, keys, leases, connections, watchers, rate])
    }
}

/// Decodes a message whose fields are numbers, from field 1 on. A zero changes nothing.
pub fn merge_numbers(message: &[u8], numbers: &mut [&mut u64]) -> Result<(), Malformed> {
    let mut fields = Fields::new(message);
    while let Some((field, content)) = fields.next()? {
        if let (Some(number), Content::Varint(value @ 1..)) =
            (numbers.get_mut(field as usize - 1), content)
        {
            **number = value;
        }
    }
    Ok(())
}

pub fn encode_numbers(numbers: &[u64]) -> Vec<u8> {
    let mut message = Vec::with_capacity(8 * numbers.len());
    for (field, number) in (1..).zip(numbers) {
        wire::put_int64(&mut message, field, *number as i64);
    }
    message
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Action {
    #[default]
    Unknown,
    Create,
    SetLimits,
    BeginDeletion,
    FinishDeletion,
    Release,
}

/// instar.v1.ChangeTenantRequest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TenantChange<'a> {
    pub action: Action,
    pub name: &'a str,
    pub prefix: &'a [u8],
    /// A valid instar.v1.TenantLimits.
    pub limits: &'a [u8],
}

impl<'a> TenantChange<'a> {
    pub fn parse(message: &'a [u8]) -> Result<Self, Malformed> {
        let mut change = Self::default();
        let mut fields = Fields::new(message);
        while let Some(field) = fields.next()? {
            match field {
                (1, Content::Varint(action)) => {
                    change.action = match action {
                        1 => Action::Create,
                        2 => Action::SetLimits,
                        3 => Action::BeginDeletion,
                        4 => Action::FinishDeletion,
                        5 => Action::Release,
                        _ => Action::Unknown,
                    }
                }
                (2, Content::Bytes(name)) => change.name = utf8(name)?,
                (3, content) => content.bytes(&mut change.prefix),
                (4, content) => content.bytes(&mut change.limits),
                _ => {}
            }
        }
        Limits::default().merge(change.limits)?;
        Ok(change)
    }
}

/// instar.v1.ListTenantsRequest, or instar.kv.AuthUserQuery, which has the same fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NameQuery<'a> {
    pub name: &'a str,
    /// Whether to add the users of a tenant, or the tenant of a user.
    pub has_details: bool,
}

impl<'a> NameQuery<'a> {
    pub fn parse(message: &'a [u8]) -> Result<Self, Malformed> {
        let mut query = Self::default();
        let mut fields = Fields::new(message);
        while let Some(field) = fields.next()? {
            match field {
                (1, Content::Bytes(name)) => query.name = utf8(name)?,
                (2, content) => content.boolean(&mut query.has_details),
                _ => {}
            }
        }
        Ok(query)
    }
}
