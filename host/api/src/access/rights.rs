//! All that the state says about one user's access. It shows whether a change concerns the user, and
//! confirms most rights without a query.
//!
//! Invariant: only the state machine denies a right. These rights may lack one that it would grant.

use bytes::Bytes;
use instar_apply::End;
use proto::authpb::permission::Type;
use proto::instar::kv::auth_check::Right;

use crate::backend::{IdentityBackend, RequestError};
use crate::{limits, users};

const ROOT_ROLE: &str = "root";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Rights {
    pub(super) exists: bool,
    pub(super) password_hash: Bytes,
    pub(super) ended_tokens: Vec<Bytes>,
    /// The tenant's name and ID.
    pub(super) tenant: Option<(String, u64)>,
    is_root: bool,
    /// The key ranges that the user may read, in ascending order. Ranges that touch or overlap are merged.
    readable: Vec<(Bytes, End)>,
}

impl Rights {
    /// Returns the auth revision, and the user's rights unless authentication is off.
    pub(super) fn read(
        backend: &impl IdentityBackend,
        name: &str,
    ) -> Result<(u64, Option<Rights>), RequestError> {
        if !backend.is_authentication_on()? {
            return Ok((0, None));
        }
        let mut read = Self::read_once(backend, name)?;
        // It takes several queries, which may have seen different states.
        for _ in 1..limits::AUTH_ATTEMPTS {
            if users::auth_revision(backend)? == read.0 {
                break;
            }
            read = Self::read_once(backend, name)?;
        }
        Ok((read.0, Some(read.1)))
    }

    fn read_once(
        backend: &impl IdentityBackend,
        name: &str,
    ) -> Result<(u64, Rights), RequestError> {
        let user = users::record(|query| backend.query_local(query), name, true)?;
        let roles = if user.exists { users::roles(backend, name)? } else { Vec::new() };
        let mut readable = Vec::new();
        for role in &roles {
            let permissions = users::permissions(backend, role)?.into_iter();
            let reading = permissions.filter(|it| {
                matches!(Type::try_from(it.perm_type), Ok(Type::Read | Type::Readwrite))
            });
            readable.extend(reading.map(|it| (it.key.clone(), end_of(&it.key, &it.range_end))));
        }
        let rights = Rights {
            exists: user.exists,
            password_hash: user.password_hash,
            ended_tokens: backend.ended_tokens(name)?.into_iter().map(|token| token.id).collect(),
            tenant: user.tenant.map(|tenant| (tenant.name, tenant.id)),
            is_root: roles.iter().any(|role| role == ROOT_ROLE),
            readable: merged(readable),
        };
        Ok((user.auth_revision, rights))
    }

    pub(super) fn include(&self, right: &Right) -> bool {
        match right {
            _ if self.is_root => true,
            Right::BeKnown(_) => self.exists,
            Right::Read(keys) => {
                let after = self.readable.partition_point(|(start, _)| *start <= keys.key);
                let needed = end_of(&keys.key, &keys.range_end);
                self.readable[..after].last().is_some_and(|(_, end)| *end >= needed)
            }
            Right::Administer(_) | Right::RenewLease(_) => false,
        }
    }
}

/// The end of a range in etcd's notation.
fn end_of(key: &[u8], range_end: &Bytes) -> End {
    match &range_end[..] {
        [] => End::Before([key, &[0]].concat().into()),
        [0] => End::Never,
        _ => End::Before(range_end.clone()),
    }
}

fn merged(mut ranges: Vec<(Bytes, End)>) -> Vec<(Bytes, End)> {
    ranges.sort();
    ranges.dedup_by(|(start, end), (_, earlier_end)| {
        let touches = *earlier_end >= End::Before(start.clone());
        if touches && end > earlier_end {
            *earlier_end = end.clone();
        }
        touches
    });
    ranges
}

#[cfg(test)]
mod tests {
    use proto::instar::kv::KeyRange;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn range_is_included_exactly_if_all_its_keys_are() {
        // Between two letters there is the first with a zero byte, which no single key covers.
        let keys: Vec<Vec<u8>> = (b'a'..=b'h').flat_map(|it| [vec![it], vec![it, 0]]).collect();
        let has = |range: &KeyRange, key: &[u8]| match &range.range_end[..] {
            [] => range.key == key,
            end => range.key <= key && (end == [0] || key < end),
        };
        let mut random = StdRng::seed_from_u64(1);
        let mut range = || {
            let start = random.random_range(b'a'..b'g');
            let range_end = match random.random_range(0..8) {
                0 => vec![0],
                1 | 2 => Vec::new(),
                _ => vec![random.random_range(start + 1..=b'g')],
            };
            KeyRange { key: vec![start].into(), range_end: range_end.into() }
        };
        for _ in 0..2_000 {
            let (granted, wanted) = ([range(), range(), range()], range());
            let readable =
                granted.iter().map(|it| (it.key.clone(), end_of(&it.key, &it.range_end)));
            let rights = Rights { readable: merged(readable.collect()), ..Rights::default() };
            let mut needed = keys.iter().filter(|key| has(&wanted, key));
            let expected = needed.all(|key| granted.iter().any(|range| has(range, key)));
            let included = rights.include(&Right::Read(wanted.clone()));
            assert_eq!(included, expected, "{wanted:?} in {granted:?}");
        }
    }
}
