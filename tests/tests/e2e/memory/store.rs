//! A member under the memory limit, with as many keys as half of that limit allows.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use tests::case::TestContext;
use tests::client::{Client, prefix};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::Ctl;
use tests::wait::Wait;
use tonic::Streaming;

use super::limit::{LIMIT_BYTES, Limit};

pub const PREFIX: &str = "/large/";
/// The first of the leases.
pub const LEASE: i64 = 1;
pub const LONG: Duration = Duration::from_secs(180);

#[derive(Clone, Copy)]
pub struct Shape {
    pub keys: usize,
    /// At least 24.
    pub key_bytes: usize,
    pub value_bytes: usize,
    /// The keys take turns with these leases.
    pub leases: i64,
}

impl Shape {
    /// Keys are written in no order, and their first digits do not compress.
    pub fn key(&self, number: usize) -> String {
        let hash = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        format!("{:x<width$}", format!("{PREFIX}{hash:016x}"), width = self.key_bytes)
    }

    /// The leases must exist.
    pub async fn put_all(&self, client: &Client) -> Result<()> {
        let value = bytes::Bytes::from_iter((0..self.value_bytes).map(|_| rand::random::<u8>()));
        let put = |number| {
            let lease = if self.leases == 0 { 0 } else { LEASE + number as i64 % self.leases };
            let put = pb::PutRequest {
                key: self.key(number).into(),
                value: value.clone(),
                lease,
                ..Default::default()
            };
            pb::RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let step = (1_000_000 / (self.key_bytes + self.value_bytes)).clamp(1, 128);
        let operations = |first| (first..self.keys.min(first + step)).map(put).collect();
        let txns = stream::iter((0..self.keys).step_by(step))
            .map(|first| client.txn_of(operations(first)));
        txns.buffer_unordered(4).map_ok(drop).try_collect().await.map_err(Into::into)
    }
}

pub struct Store {
    /// Dropped before the member is.
    pub limit: Option<Limit>,
    pub cluster: Cluster,
    pub shape: Shape,
    pub directory: PathBuf,
    /// The revision after the last key.
    pub filled_at: i64,
}

impl Store {
    pub async fn empty(ctx: &TestContext, shape: Shape) -> Result<Store> {
        let spec = ClusterSpec::new(ctx.subject, 1, &ctx.directory)
            .flag("quota-backend-bytes", 8_u64 << 30);
        let mut cluster = spec.prepare()?;
        let limit = Some(Limit::start(&mut cluster.members[0]).await?);
        Ok(Store { limit, cluster, shape, directory: ctx.directory.clone(), filled_at: 0 })
    }

    pub async fn filled(ctx: &TestContext, shape: Shape) -> Result<Store> {
        let mut store = Store::empty(ctx, shape).await?;
        let client = store.client();
        let grants =
            stream::iter(0..shape.leases).map(|number| client.grant(LEASE + number, 36_000));
        grants.buffer_unordered(64).map_ok(drop).try_collect::<()>().await?;
        store.fill().await?;
        Ok(store)
    }

    /// The leases must exist.
    pub async fn fill(&mut self) -> Result<()> {
        self.shape.put_all(&self.client()).await?;
        self.filled_at = self.count().await?.1;
        self.check("filling the store")?;
        self.wait_for_rest().await
    }

    pub async fn wait_for_rest(&self) -> Result<()> {
        let is_at_rest = async || Ok(self.cluster.members[0].anonymous_bytes()? <= LIMIT_BYTES / 2);
        Wait::new("the member uses half of its limit").until(is_at_rest).await
    }

    pub fn client(&self) -> Client {
        self.cluster.client(0)
    }

    /// On a connection of its own.
    pub async fn watch(
        &self,
        create: pb::WatchCreateRequest,
    ) -> Result<Streaming<pb::WatchResponse>> {
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::iter([create]).chain(stream::pending());
        let mut client = self.client().watch.max_decoding_message_size(usize::MAX);
        Ok(client.watch(requests).await?.into_inner())
    }

    pub fn ctl(&self) -> Result<Ctl> {
        Ok(Ctl::instarctl()?
            .of(&self.cluster.members[0])
            .with_long_timeouts()
            .in_directory(&self.directory))
    }

    pub fn check(&self, what: &str) -> Result<()> {
        self.limit.as_ref().map_or(Ok(()), |limit| limit.check(what))
    }

    /// The number of keys, and the revision.
    pub async fn count(&self) -> Result<(usize, i64)> {
        let counted =
            self.client().range(pb::RangeRequest { count_only: true, ..prefix(PREFIX) }).await?;
        Ok((counted.count as usize, counted.header.unwrap_or_default().revision))
    }

    /// A large delete takes effect even if its request times out.
    pub async fn wait_for_keys(&self, keys: usize) -> Result<()> {
        let wait = Wait::new("the keys are deleted").at_most(LONG);
        loop {
            let count = self.count().await;
            if count.as_ref().is_ok_and(|(left, _)| *left == keys) {
                return Ok(());
            }
            if self.cluster.members[0].anonymous_bytes().is_err() {
                self.check("the delete")?;
            }
            wait.pause(&format!("{count:?}")).await?;
        }
    }

    /// Kills the member, runs `meanwhile` on its data directory, and starts it again.
    pub async fn restart(
        &mut self,
        meanwhile: impl AsyncFnOnce(&Path) -> Result<()>,
    ) -> Result<()> {
        self.limit = None;
        let member = &mut self.cluster.members[0];
        member.kill();
        meanwhile(&member.data_directory).await?;
        self.limit = Some(Limit::start(member).await?);
        Ok(())
    }

    /// A refusal must say what to do instead, and must leave the store as it was.
    pub async fn expect_refusal(&self, error: &str) -> Result<()> {
        let remedies = ["read in pages, or use RangeStream", "too little memory for the dry run"];
        ensure!(remedies.iter().any(|remedy| error.contains(remedy)), "{error}");
        let left = self.count().await?;
        ensure!(left == (self.shape.keys, self.filled_at), "{left:?} after: {error}");
        Ok(())
    }
}
