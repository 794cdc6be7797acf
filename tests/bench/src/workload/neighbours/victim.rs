//! The client whose light load should not suffer: small puts and gets at a fixed rate, a lease that
//! it renews, and a watch on the key that it puts.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use tokio::sync::oneshot;
use tokio::time::{interval, sleep};

use crate::generator::open_loop;
use crate::grpc::{self, Api, Rejected, Stream, framed};
use crate::message::{self, VALUE};
use crate::meter::{Failures, Histogram};

const KEY: Bytes = Bytes::from_static(b"victim/key");
/// Puts and gets alternate.
const REQUESTS_PER_S: f64 = 200.0;
const LEASE: i64 = 1;
const LEASE_TTL: Duration = Duration::from_secs(5);
/// The pause before a failed keep-alive stream is opened again: that of etcd's Go client.
const REOPEN_DELAY: Duration = Duration::from_millis(500);
/// How long the watch may take to deliver the last put, after the load has ended.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
const DELIVERY_POLL: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct Seen {
    /// Of puts and gets, whether they succeeded or not, from when they were due.
    pub latencies: Histogram,
    /// Of events, from when their put was due.
    pub deliveries: Histogram,
    /// Of puts, gets and renewals. They are not retried.
    pub failures: Failures,
    pub has_lost_lease: bool,
    /// The revisions of the last acknowledged put, and of the last event.
    put_revision: i64,
    event_revision: i64,
}

impl Seen {
    /// Counts an error response, and returns `None` for it. Any other error remains one.
    fn tolerate<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.is::<Rejected>() => {
                self.failures.record(&error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

pub struct Victim {
    api: Api,
    watch: Stream,
}

impl Victim {
    pub async fn start(api: Api) -> Result<Self> {
        let create = pb::WatchCreateRequest { key: KEY, ..Default::default() };
        let watch = message::open_watch(&api, create).await?;
        let grant = pb::LeaseGrantRequest { id: LEASE, ttl: LEASE_TTL.as_secs() as i64 };
        api.call::<pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &grant).await?;
        Ok(Self { api, watch })
    }

    /// Runs until `is_done`, and then until all its requests and events have arrived.
    pub async fn run(self, is_done: oneshot::Receiver<()>) -> Result<Seen> {
        let (Self { api, watch }, seen) = (self, Rc::<RefCell<Seen>>::default());
        let load = async {
            let mut is_put = false;
            let request = |due_ns| {
                is_put = !is_put;
                request(api.clone(), seen.clone(), is_put, due_ns)
            };
            open_loop(REQUESTS_PER_S, false, request, async { Ok(is_done.await?) }).await?;
            let delivered = async {
                while seen.borrow().event_revision < seen.borrow().put_revision {
                    sleep(DELIVERY_POLL).await;
                }
            };
            let delivered = tokio::time::timeout(DELIVERY_TIMEOUT, delivered).await;
            delivered.context("the victim's watch did not receive its last put")?;
            // The lease may have expired since its last renewal.
            renew(&api, &mut None, &seen).await
        };
        tokio::select! {
            ended = load => ended?,
            failed = keep_alive(&api, &seen) => failed?,
            failed = follow(watch, &seen) => failed?,
        }
        Ok(seen.take())
    }
}

async fn request(api: Api, seen: Rc<RefCell<Seen>>, is_put: bool, due_ns: u64) -> Result<()> {
    let written = if is_put {
        let value = [&due_ns.to_be_bytes(), &VALUE[size_of::<u64>()..]].concat();
        let put = api.call::<pb::PutResponse>(grpc::PUT, &message::put(KEY, value)).await;
        put.map(|put| put.header.unwrap_or_default().revision)
    } else {
        api.range(&message::get(KEY)).await.map(|_| 0)
    };
    let mut seen = seen.borrow_mut();
    seen.latencies.record_since(due_ns);
    let revision = seen.tolerate(written)?.unwrap_or_default();
    seen.put_revision = seen.put_revision.max(revision);
    Ok(())
}

/// Renews the lease three times per TTL, as etcd's clients do. Returns only with an error.
async fn keep_alive(api: &Api, seen: &RefCell<Seen>) -> Result<()> {
    let (mut stream, mut due) = (None, interval(LEASE_TTL / 3));
    loop {
        match stream {
            Some(_) => _ = due.tick().await,
            None => sleep(REOPEN_DELAY).await,
        }
        renew(api, &mut stream, seen).await?;
    }
}

/// Renews the lease on `stream`, which it opens if there is none, and drops if it fails.
async fn renew(api: &Api, stream: &mut Option<Stream>, seen: &RefCell<Seen>) -> Result<()> {
    let request = pb::LeaseKeepAliveRequest { id: LEASE };
    let mut open = match stream.take() {
        Some(mut open) => open.send(framed(&request)).map(|()| open)?,
        None => api.open(grpc::KEEP_ALIVE, &request).await?,
    };
    let response = open.next::<pb::LeaseKeepAliveResponse>().await;
    let mut seen = seen.borrow_mut();
    if let Some(response) = seen.tolerate(response)? {
        seen.has_lost_lease |= response.ttl <= 0;
        *stream = Some(open);
    }
    Ok(())
}

/// Receives the events, of which none may be missing. Returns only with an error.
async fn follow(mut watch: Stream, seen: &RefCell<Seen>) -> Result<()> {
    let mut version = 0;
    loop {
        let response: pb::WatchResponse = watch.next().await?;
        ensure!(!response.canceled, "the victim's watch was cancelled: {response:?}");
        let mut seen = seen.borrow_mut();
        for row in response.events.into_iter().filter_map(|event| event.kv) {
            version += 1;
            ensure!(
                row.version == version,
                "the victim got version {}, not {version}",
                row.version
            );
            let due_ns = row.value.first_chunk().context("an event has a short value")?;
            seen.deliveries.record_since(u64::from_be_bytes(*due_ns));
            seen.event_revision = row.mod_revision;
        }
    }
}
