//! The clients of module workloads whose unit of work takes several requests: an increment by
//! compare-and-swap, and a filter whose result has pages.

use bytes::Bytes;
use h2::client::SendRequest;
use http::Request;
use prost::Message;
use proto::etcdserverpb::{TxnResponse, response_op};
use proto::instar::v1 as pb;
use proto::mvccpb::KeyValue;
use serde_json::Value;

use super::error::BenchError;
use super::grpc;
use super::message::{GuardedPut, framed};
use super::module_workload::{COUNTER_KEY, FILTER, UNHEALTHY_VALUES};

async fn call<T: Message + Default>(
    sender: &mut SendRequest<Bytes>,
    head: &Request<()>,
    frame: Bytes,
) -> Result<T, BenchError> {
    let response = grpc::call(sender, head, frame, usize::MAX).await;
    let response = response.map_err(|error| BenchError::Load(error.to_string()))?;
    T::decode(response.message).map_err(|error| BenchError::Load(error.to_string()))
}

/// The number in a counter's key.
pub fn count_in(counter: &KeyValue) -> Result<i64, BenchError> {
    let count = std::str::from_utf8(&counter.value).ok().and_then(|text| text.parse().ok());
    count.ok_or_else(|| BenchError::Load(format!("the counter is {:?}", counter.value)))
}

/// What a client last saw of the counter.
#[derive(Default)]
pub struct SeenCounter {
    count: i64,
    mod_revision: i64,
}

impl SeenCounter {
    /// Tries to add 1, and returns whether that succeeded. A transaction that fails reads the
    /// counter, so a retry needs no separate get.
    pub async fn swap(
        &mut self,
        sender: &mut SendRequest<Bytes>,
        head: &Request<()>,
    ) -> Result<bool, BenchError> {
        let put = GuardedPut::of(COUNTER_KEY.into(), (self.count + 1).to_string().into());
        let response: TxnResponse =
            call(sender, head, put.if_modified_at(self.mod_revision)).await?;
        if response.succeeded {
            self.count += 1;
            self.mod_revision = response.header.unwrap_or_default().revision;
            return Ok(true);
        }
        let read = match response.responses.first().and_then(|it| it.response.as_ref()) {
            Some(response_op::Response::ResponseRange(range)) => range.kvs.first(),
            _ => None,
        };
        let read = read.ok_or_else(|| BenchError::Load("a failed swap read no counter".into()))?;
        (self.count, self.mod_revision) = (count_in(read)?, read.mod_revision);
        Ok(false)
    }
}

/// Reads all pages of one filter. It must scan `values` values, and find the unhealthy ones.
pub async fn filter(
    values: u64,
    sender: &mut SendRequest<Bytes>,
    head: &Request<()>,
) -> Result<(), BenchError> {
    let mut request = pb::QueryModuleRequest {
        name: "search".to_owned(),
        procedure: "find".to_owned(),
        argument: FILTER.into(),
        ..Default::default()
    };
    let (mut scanned, mut found) = (0, 0);
    loop {
        let response: pb::QueryModuleResponse = call(sender, head, framed(&request)).await?;
        let page: Value = serde_json::from_slice(&response.result)
            .map_err(|error| BenchError::Load(format!("a filter's page is not JSON: {error}")))?;
        scanned += page["scanned"].as_u64().unwrap_or(0);
        found += page["items"].as_array().map_or(0, Vec::len) as u64;
        if response.next_page_token.is_empty() {
            break;
        }
        request.page_token = response.next_page_token;
    }
    if (scanned, found) == (values, UNHEALTHY_VALUES) {
        return Ok(());
    }
    Err(BenchError::Load(format!(
        "a filter found {found} of {scanned} values, expected {UNHEALTHY_VALUES} of {values}"
    )))
}
