//! The tenants that have no accident. Each holds a lease without keys and a watch, and alternates puts
//! and gets. Their requests are open-loop and not retried.

use std::cell::RefCell;
use std::rc::Rc;

use anyhow::{Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::api_server::ApiServer;
use super::users::User;
use crate::generator::{Tasks, open_loop, supervise};
use crate::grpc::{self, Api, Rejected, Stream};
use crate::message;
use crate::meter::{Failures, Histogram};

const REQUESTS_PER_TENANT_S: f64 = 4.0;
const LEASE_TTL_S: i64 = 3_600;

#[derive(Default)]
pub struct Seen {
    /// From when each request was due, whether it succeeded or not.
    pub latencies: Histogram,
    pub failures: Failures,
}

enum Tenant {
    /// Its connection, its key and its lease.
    Simple(Api, Bytes, i64),
    Kubernetes(ApiServer),
}

pub struct Others {
    tenants: Rc<[Tenant]>,
    watches: Tasks,
}

impl Others {
    pub async fn start(users: Vec<User>, api_servers: Vec<ApiServer>) -> Result<Self> {
        let mut tenants = Vec::from_iter(api_servers.into_iter().map(Tenant::Kubernetes));
        let mut watches = Tasks::new();
        for (number, user) in users.iter().enumerate() {
            let api = user.connect(number).await?;
            let grant = pb::LeaseGrantRequest { id: 0, ttl: LEASE_TTL_S };
            let lease = api.call::<pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &grant).await?.id;
            let create = pb::WatchCreateRequest { key: user.key(0), ..Default::default() };
            watches.spawn_local(follow(message::open_watch(&api, create).await?));
            tenants.push(Tenant::Simple(api, user.key(0), lease));
        }
        Ok(Self { tenants: tenants.into(), watches })
    }

    /// Sends their requests until `accident` has ended.
    pub async fn during(&mut self, accident: impl Future<Output = Result<()>>) -> Result<Seen> {
        let (seen, tenants, mut sent) = (Rc::<RefCell<Seen>>::default(), &self.tenants, 0);
        let request = |due_ns| {
            let (seen, tenants, number) = (seen.clone(), tenants.clone(), sent);
            sent += 1;
            async move {
                let is_put = (number / tenants.len()).is_multiple_of(2);
                let result = tenants[number % tenants.len()].request(is_put, due_ns).await;
                let mut seen = seen.borrow_mut();
                seen.latencies.record_since(due_ns);
                match result {
                    Err(error) if error.is::<Rejected>() => seen.failures.record(&error),
                    result => result?,
                }
                Ok(())
            }
        };
        let rate = REQUESTS_PER_TENANT_S * tenants.len() as f64;
        supervise(&mut self.watches, open_loop(rate, false, request, accident)).await?;
        Ok(seen.take())
    }

    pub async fn lost_leases(&self) -> Result<usize> {
        let mut lost = 0;
        for tenant in self.tenants.iter() {
            if let Tenant::Simple(api, _, id) = tenant {
                let request = pb::LeaseTimeToLiveRequest { id: *id, keys: false };
                let left: pb::LeaseTimeToLiveResponse =
                    api.call("/etcdserverpb.Lease/LeaseTimeToLive", &request).await?;
                lost += usize::from(left.ttl <= 0);
            }
        }
        Ok(lost)
    }
}

impl Tenant {
    async fn request(&self, is_put: bool, due_ns: u64) -> Result<()> {
        match self {
            Self::Kubernetes(server) => server.update(due_ns).await,
            Self::Simple(api, key, _) if is_put => {
                api.call(grpc::PUT, &message::put(key.clone(), &message::VALUE[..])).await
            }
            Self::Simple(api, key, _) => api.range(&message::get(key.clone())).await.map(drop),
        }
    }
}

/// Receives a key's events, of which none may be missing. Returns only with an error.
async fn follow(mut watch: Stream) -> Result<()> {
    let mut last = None;
    loop {
        let response: pb::WatchResponse = watch.next().await?;
        ensure!(!response.canceled, "a tenant's watch was cancelled: {response:?}");
        for row in response.events.into_iter().filter_map(|event| event.kv) {
            let before = last.replace(row.version);
            ensure!(before.is_none_or(|it| row.version == it + 1), "a tenant missed an event");
        }
    }
}
