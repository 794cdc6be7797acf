//! Reads a page of past events, even if one revision is too large for the response to a query.
//!
//! A page holds only complete revisions, and one delete can make a revision of any size. The host
//! then reads the rows itself, as the event feed does.

use std::ops::ControlFlow;

use bytes::Bytes;
use instar_apply::KEY_TABLE;
use instar_runtime::{CallError, LocalFailure, QueryError};
use instar_storage::{Tables, View};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use proto::instar::kv;
use proto::instar::kv::request::Kind;

/// Fields of a `WatchPage`.
const KEYS_FIELD: u32 = 1;
const ROWS_FIELD: u32 = 2;

/// Returns the `WatchPage` for a `WatchStep`. `query` asks the state machine, on `view`.
pub fn read_page(
    view: &View,
    request: &[u8],
    mut query: impl FnMut(&[u8]) -> Result<Bytes, QueryError>,
) -> Result<Bytes, QueryError> {
    let fault = match query(request) {
        Err(QueryError::Failed(CallError::Fault(fault))) if fault.is_answer_too_long() => fault,
        page => return page,
    };
    // A page after the last revision has only the compacted revision.
    let last = kv::WatchStep { revision: i64::MAX, target_bytes: 0 };
    let last = query(&kv::Request { kind: Some(Kind::WatchStep(last)) }.encode_to_vec())?;
    let (Ok(kv::Request { kind: Some(Kind::WatchStep(step)) }), Ok(last), Some(table)) =
        (kv::Request::decode(request), kv::WatchPage::decode(last), view.table_named(KEY_TABLE))
    else {
        return Err(CallError::Fault(fault).into());
    };
    let mut revision = step.revision.max(last.compacted_revision).max(0).to_be_bytes();
    let next_revision = view.applied_state().revision as i64 + 1;
    let mut end = kv::WatchPage { next_revision, ..last };
    let mut page = Vec::new();
    let scanned = view.scan(table, &{ revision }, &[], false, &mut |key, row| {
        if let Some(next) = key.first_chunk().filter(|next| **next != revision) {
            if page.len() as u64 > step.target_bytes {
                end.next_revision = i64::from_be_bytes(*next);
                return ControlFlow::Break(());
            }
            revision = *next;
        }
        put_field(&mut page, KEYS_FIELD, key);
        put_field(&mut page, ROWS_FIELD, row);
        ControlFlow::Continue(())
    });
    scanned.map_err(|error| CallError::Local(LocalFailure::Storage(error)))?;
    page.extend(end.encode_to_vec());
    Ok(page.into())
}

fn put_field(page: &mut Vec<u8>, field: u32, content: &[u8]) {
    encode_key(field, WireType::LengthDelimited, page);
    encode_varint(content.len() as u64, page);
    page.extend_from_slice(content);
}

#[cfg(test)]
mod tests {
    use instar_runtime::Fault;
    use instar_storage::testing::scratch;
    use instar_storage::{AppliedState, State, TableKind, TableSpec, files};

    use super::*;

    /// The state machine's response is too long for any page with rows. Revision 3 is compacted.
    fn page_from(view: &View, revision: i64) -> (Vec<u8>, i64) {
        let step = kv::WatchStep { revision, target_bytes: 1_000 };
        let request = kv::Request { kind: Some(Kind::WatchStep(step)) }.encode_to_vec();
        let page = read_page(view, &request, |query| {
            if query == request {
                Err(CallError::Fault(Fault::answer_too_long()).into())
            } else {
                let empty = kv::WatchPage { compacted_revision: 3, ..kv::WatchPage::default() };
                Ok(empty.encode_to_vec().into())
            }
        });
        let page = kv::WatchPage::decode(page.expect("a page")).expect("a page");
        assert_eq!((page.compacted_revision, &page.keys), (3, &page.rows));
        (page.keys.iter().map(|key| key[7]).collect(), page.next_revision)
    }

    #[test]
    fn host_reads_whole_revisions_if_the_response_is_too_long() {
        let keys = [TableSpec { id: 1, name: KEY_TABLE.into(), kind: TableKind::Durable }];
        let directory = scratch();
        let mut state = State::open(directory.path(), &files(), &keys).expect("a state");
        let mut overlay = state.overlay();
        for (revision, changes) in [(2u64, 1u64), (3, 1), (4, 200), (6, 1)] {
            for sub in 0..changes {
                let key = [&revision.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat();
                overlay.put(1, &key, &key).expect("a table");
            }
        }
        let applied_state = AppliedState { revision: 6, ..AppliedState::default() };
        let view = state.commit(overlay.into_writes(), applied_state).expect("a commit");
        assert_eq!(page_from(&view, 1), ([vec![3], vec![4; 200]].concat(), 6));
        assert_eq!(page_from(&view, 5), (vec![6], 7));
    }
}
