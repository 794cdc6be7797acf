//! Browse.LastDelete. The last event under an empty prefix is the delete that has emptied it.

use bytes::Bytes;
use instar_apply::WatchEvent;
use instar_node::scheduler::Work;
use instar_node::watch::{RowSpan, RowVisitor};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::instar::v1::{LastDeleteRequest, LastDeleteResponse};

use super::checks::check_metadata;
use crate::admission::{self, Rate};
use crate::backend::{KvBackend, WatchBackend};
use crate::context::Service;
use crate::grpc::decode::decode;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{self, EtcdRequest, Frame};
use crate::identity::{self, Caller};
use crate::limits;

struct Finder {
    prefix: Bytes,
    revision: Option<i64>,
    read_bytes: usize,
}

impl RowVisitor for Finder {
    fn visit(&mut self, row_key: &[u8], row: &[u8]) {
        self.read_bytes += row_key.len() + row.len();
        if WatchEvent::key_of(row).starts_with(&self.prefix) {
            self.revision = WatchEvent::from_row(row_key, row).map(|event| event.revision);
        }
    }
}

pub(crate) async fn find<C: KvBackend + WatchBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let LastDeleteRequest { prefix } = decode(message)?;
    check_metadata(service, caller, false)?;
    service.backend.read_index().await?;
    let mut response = LastDeleteResponse::default();
    // This also checks the caller's permission.
    if let (0, latest) = count(service, caller, &prefix, 0).await?
        && let Some(revision) = last_event(service, caller, &prefix, latest).await?
    {
        match count(service, caller, &prefix, revision - 1).await {
            Ok((0, _)) => {}
            Ok((keys, _)) => response = LastDeleteResponse { revision, keys },
            // It is compacted, or from before the caller's tenant.
            Err(status) if status.code == Code::OutOfRange as u32 => {}
            Err(status) => return Err(status),
        }
    }
    Ok(Frame::message(&response))
}

/// The keys under a prefix at a revision, and the latest revision.
async fn count<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    prefix: &Bytes,
    revision: i64,
) -> Result<(i64, i64), Status> {
    let key = if prefix.is_empty() { Bytes::from_static(&[0]) } else { prefix.clone() };
    let range_end = proto::prefix_end(prefix);
    let range =
        pb::RangeRequest { key, range_end, revision, count_only: true, ..Default::default() };
    let request = wire::etcd_request(EtcdRequest::Range, &range.encode_to_vec());
    let response = admission::read(service, caller, request, true).await?;
    Ok((decode::<pb::RangeResponse>(&response.body)?.count, response.revision as i64))
}

/// Reads ever longer spans of revisions, backwards. A span counts only if it is read to its end.
async fn last_event<C: KvBackend + WatchBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    prefix: &Bytes,
    latest: i64,
) -> Result<Option<i64>, Status> {
    let principal = identity::principal(service, caller).await?;
    let mut finder = Finder { prefix: prefix.clone(), revision: None, read_bytes: 0 };
    let mut end = latest + 1;
    while end > 1 && finder.revision.is_none() {
        let start = (end - (latest + 2 - end)).max(1);
        let mut rest = Some(RowSpan::of_revisions(start..end));
        while let Some(span) = rest {
            if finder.read_bytes > limits::LAST_DELETE_BYTES {
                return Ok(None);
            }
            let _turn = admission::wait_for_turn(
                service,
                caller,
                &principal,
                Work::RangeRead,
                Rate::Uncounted,
            )
            .await?;
            let read = service.backend.part(span.clone(), finder).await;
            let part;
            (finder, part) =
                read.map_err(|error| Status::new(Code::Unavailable, error.to_string()))?;
            rest = part.next.map(|start| RowSpan { start, ..span });
            end = if start <= part.compacted { 0 } else { start };
        }
    }
    Ok(finder.revision)
}
