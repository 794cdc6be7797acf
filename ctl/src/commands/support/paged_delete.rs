//! Deletes a range in pages, each in its own revision, so that other writers wait for at most one page.

use std::time::Duration;

use proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, RangeRequest};

use crate::client::Client;
use crate::commands::rpc;
use crate::failure::Failure;

/// The keys of one delete, which takes a few milliseconds.
const PAGE_KEYS: i64 = 500;

/// `timeout` is for one page. Each page is added to `done`, which thus also says how far a failure got.
pub async fn delete_in_pages(
    client: &Client,
    mut rest: DeleteRangeRequest,
    timeout: Duration,
    done: &mut DeleteRangeResponse,
) -> Result<(), Failure> {
    loop {
        client.restart_timeout(timeout);
        let page = RangeRequest {
            key: rest.key.clone(),
            range_end: rest.range_end.clone(),
            limit: PAGE_KEYS + 1,
            keys_only: true,
            ..Default::default()
        };
        let next = rpc!(client, Read, kv.range(page))?
            .kvs
            .get(PAGE_KEYS as usize)
            .map(|it| it.key.clone());
        let range_end = next.as_ref().unwrap_or(&rest.range_end).clone();
        let delete = DeleteRangeRequest { range_end, ..rest.clone() };
        let deleted = rpc!(client, Idempotent, kv.delete_range(delete))?;
        done.header = deleted.header;
        done.deleted += deleted.deleted;
        let Some(next) = next else { return Ok(()) };
        rest.key = next;
    }
}
