//! What one tenant does by accident. Sizes are fractions of `--keys`; the comments give them for its
//! default of a million. The culprit ignores error responses, as a faulty client would.

use anyhow::{Context, Result};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{self as pb, request_op};
use rand::RngCore;

use super::users::{User, Users};
use crate::grpc::{self, Api, Endpoint, Rejected, Stream, framed};
use crate::message;

const PUTS_PER_TXN: u64 = 128;
const LARGE_VALUE_BYTES: usize = 1 << 20;
const ADDED_TENANTS: usize = 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Accident {
    None,
    Additions,
    Revocations,
    Watchers,
    Connections,
    Delete,
    Removal,
    History,
}

/// Each with the names of its figures. The history is last, because etcd does not recover from it.
pub const ACCIDENTS: [(Accident, &str, &str); 8] = [
    (Accident::None, "no accident: p99, ms", "no accident: failures"),
    (Accident::Additions, "tenants are added: p99, ms", "tenants are added: failures"),
    (Accident::Revocations, "leases are revoked: p99, ms", "leases are revoked: failures"),
    (Accident::Watchers, "watchers leak: p99, ms", "watchers leak: failures"),
    (Accident::Connections, "connections leak: p99, ms", "connections leak: failures"),
    (Accident::Delete, "one large delete: p99, ms", "one large delete: failures"),
    (Accident::Removal, "a tenant is deleted: p99, ms", "a tenant is deleted: failures"),
    (Accident::History, "history grows: p99, ms", "history grows: failures"),
];

pub struct Scene {
    pub root: Api,
    pub users: Users,
    pub culprit: User,
    pub scale: u64,
}

/// Connections, each perhaps with a stream, that stay open until this is dropped.
pub type Leaked = Vec<(Api, Option<Stream>)>;

impl Accident {
    pub async fn happen(self, scene: &Scene) -> Result<Leaked> {
        let Scene { root, users, culprit, scale } = scene;
        let api = culprit.connect(0).await?;
        match self {
            Self::None => {}
            Self::Additions => {
                for number in 0..ADDED_TENANTS {
                    users.add(&format!("added{number}"), true).await?;
                }
            }
            Self::Revocations => {
                let listed: pb::LeaseLeasesResponse =
                    api.call("/etcdserverpb.Lease/LeaseLeases", &pb::LeaseLeasesRequest {}).await?;
                for pb::LeaseStatus { id } in listed.leases {
                    is_accepted(
                        api.call(grpc::LEASE_REVOKE, &pb::LeaseRevokeRequest { id }).await,
                    )?;
                }
            }
            // 20,000 watchers.
            Self::Watchers => return leak_watchers(api, culprit, scale / 50).await,
            Self::Connections => {
                // 2,000 connections to one member, each with one request.
                let mut leaked = Vec::new();
                for _ in 0..scale / 500 {
                    // The member may close a connection at any point.
                    if let Ok(api) = culprit.connect(0).await
                        && api.range(&message::get(culprit.key(0))).await.is_ok()
                    {
                        leaked.push((api, None));
                    }
                }
                let member = Endpoint { socket: api.address.socket, ..root.address };
                let entered = async { root.connect_to(member).await?.revision().await };
                entered.await.context("root cannot connect")?;
                return Ok(leaked);
            }
            Self::Delete => {
                fill(&api, culprit, scale * 2 / 5).await?;
                is_accepted(api.call(grpc::DELETE, &culprit.delete_all()).await)?;
            }
            Self::Removal => {
                fill(&api, culprit, scale / 10).await?;
                users.remove(culprit).await?;
            }
            Self::History => {
                // 400 MiB.
                for _ in 0..scale / 2_500 {
                    let mut value = vec![0; LARGE_VALUE_BYTES];
                    rand::rng().fill_bytes(&mut value);
                    if !is_accepted(
                        api.call(grpc::PUT, &message::put(culprit.key(0), value)).await,
                    )? {
                        break;
                    }
                }
            }
        }
        Ok(Vec::new())
    }
}

fn is_accepted(result: Result<()>) -> Result<bool> {
    match result {
        Err(error) if error.is::<Rejected>() => Ok(false),
        result => result.map(|()| true),
    }
}

/// Puts small keys, until there are `count` or the tenant is full.
async fn fill(api: &Api, user: &User, count: u64) -> Result<()> {
    for first in (0..count).step_by(PUTS_PER_TXN as usize) {
        let put = |number| {
            message::operation(request_op::Request::RequestPut(message::put(
                user.key(number),
                "value",
            )))
        };
        let success = (first..count.min(first + PUTS_PER_TXN)).map(put).collect();
        if !is_accepted(
            api.call(grpc::TXN, &pb::TxnRequest { success, ..Default::default() }).await,
        )? {
            break;
        }
    }
    Ok(())
}

/// Creates watchers of the whole prefix, and then puts a key there a hundred times.
async fn leak_watchers(api: Api, user: &User, count: u64) -> Result<Leaked> {
    let pb::DeleteRangeRequest { key, range_end, .. } = user.delete_all();
    let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
    let mut stream = message::open_watch(&api, create.clone()).await?;
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    for _ in 1..count {
        stream.send(framed(&request))?;
        stream.next::<pb::WatchResponse>().await?;
    }
    for _ in 0..100 {
        is_accepted(api.call(grpc::PUT, &message::put(user.key(0), "value")).await)?;
    }
    Ok(vec![(api, Some(stream))])
}
