//! The query `list`. Its cursor is the number of matches so far, and the last ID that was read.
//! Pages go from newer to older records, so records that are added meanwhile do not shift them.

use std::num::NonZeroU64;

use common::{Budget, OwnedBytes, PAGE_BYTES, Time, invalid_cursor, pack, unpack};
use instar_sdk::{Page, Rejection, store};
use serde::Deserialize;

use crate::journal::{RECORDS, row};
use crate::object::Summary;
use crate::record::{KEY_BYTES, USER_BYTES, beginning};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Filter {
    key: Option<String>,
    prefix: Option<String>,
    user: Option<String>,
    kind: Option<String>,
    namespace: Option<String>,
    name: Option<String>,
    since: Option<Time>,
    until: Option<Time>,
    #[serde(default)]
    after_revision: u64,
    limit: Option<NonZeroU64>,
}

/// The fields of a record that a filter reads.
#[derive(Deserialize)]
struct Stored<'a> {
    id: u64,
    revision: u64,
    time: &'a str,
    user: Option<OwnedBytes>,
    key: OwnedBytes,
    object: Option<Summary>,
}

impl Filter {
    /// Whether this record and all older ones are too old. Revisions and times never decrease.
    fn ends_at(&self, record: &Stored<'_>) -> bool {
        record.revision <= self.after_revision
            || self.since.as_ref().is_some_and(|since| *record.time < *since.0)
    }

    fn selects(&self, record: &Stored<'_>) -> bool {
        let (key, user) = (&record.key.0, record.user.as_ref().map(|user| &user.0[..]));
        self.until.as_ref().is_none_or(|until| *record.time < *until.0)
            && self.key.as_ref().is_none_or(|it| key == beginning(it.as_bytes(), KEY_BYTES))
            && (self.prefix.as_ref())
                .is_none_or(|it| key.starts_with(beginning(it.as_bytes(), KEY_BYTES)))
            && self
                .user
                .as_ref()
                .is_none_or(|it| user == Some(beginning(it.as_bytes(), USER_BYTES)))
            && self.selects_object(record.object.as_ref())
    }

    fn selects_object(&self, object: Option<&Summary>) -> bool {
        let fields = [
            (&self.kind, object.map(|it| &it.kind)),
            (&self.namespace, object.map(|it| &it.namespace)),
            (&self.name, object.map(|it| &it.name)),
        ];
        fields.into_iter().all(|(wanted, found)| wanted.is_none() || wanted.as_ref() == found)
    }
}

pub fn page(filter: &Filter, cursor: &[u8]) -> Result<Page, Rejection> {
    let [mut matches, last_id] = match cursor {
        [] => [0, u64::MAX],
        _ => unpack(cursor).map_err(|_| invalid_cursor())?.0,
    };
    let (budget, mut records, mut next) = (Budget::start(), Vec::new(), Vec::new());
    for (_, stored) in store::iter_prefix(RECORDS).after(row(last_id)) {
        let ([_time_ms], json) = unpack(&stored)?;
        let record: Stored<'_> = serde_json::from_slice(json)?;
        if filter.ends_at(&record) {
            break;
        }
        if filter.selects(&record) {
            records.extend((!records.is_empty()).then_some(b','));
            records.extend_from_slice(json);
            matches = matches.saturating_add(1);
        }
        if filter.limit.is_some_and(|limit| matches >= limit.get()) {
            break;
        }
        if records.len() >= PAGE_BYTES || budget.is_used() {
            next = pack([matches, record.id]);
            break;
        }
    }
    Ok(Page::new([br#"{"records":["#, &records[..], b"]}"].concat()).with_next(next))
}
