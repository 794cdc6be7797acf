//! What one tenant does by accident. Sizes are fractions of `--keys`; the comments give them for its
//! default of a million. The culprit ignores error responses, as a faulty client would.

use anyhow::{Context, Result};
use futures_util::future::join_all;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{self as pb, request_op};
use proto::v3electionpb::{CampaignRequest, LeaderRequest};
use rand::Rng;

use super::users::{User, Users};
use crate::grpc::{self, Api, Endpoint, Rejected, Stream, framed};
use crate::message;

const PUTS_PER_TXN: u64 = 128;
const LARGE_VALUE_BYTES: usize = 1 << 20;
const ADDED_TENANTS: usize = 20;
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Accident {
    None,
    Additions,
    Revocations,
    Watchers,
    Connections,
    Delete,
    Removal,
    Logins,
    Compares,
    Throttled,
    Observers,
    Gateway,
    Orphan,
    Rewrite,
    History,
}

/// Each with the names of its figures. The history is last, because etcd does not recover from it.
pub const ACCIDENTS: [(Accident, &str, &str); 15] = [
    (Accident::None, "no accident: p99, ms", "no accident: failures"),
    (Accident::Additions, "tenants are added: p99, ms", "tenants are added: failures"),
    (Accident::Revocations, "leases are revoked: p99, ms", "leases are revoked: failures"),
    (Accident::Watchers, "watchers leak: p99, ms", "watchers leak: failures"),
    (Accident::Connections, "connections leak: p99, ms", "connections leak: failures"),
    (Accident::Delete, "one large delete: p99, ms", "one large delete: failures"),
    (Accident::Removal, "a tenant is deleted: p99, ms", "a tenant is deleted: failures"),
    (Accident::Logins, "logins in a loop: p99, ms", "logins in a loop: failures"),
    (Accident::Compares, "range compares: p99, ms", "range compares: failures"),
    (Accident::Throttled, "large writes queue: p99, ms", "large writes queue: failures"),
    (Accident::Observers, "observers leak: p99, ms", "observers leak: failures"),
    (Accident::Gateway, "gateway connections leak: p99, ms", "gateway connections leak: failures"),
    (Accident::Orphan, "a deleted tenant runs on: p99, ms", "a deleted tenant runs on: failures"),
    (Accident::Rewrite, "one large rewrite: p99, ms", "one large rewrite: failures"),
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
        let Scene { users, culprit, scale, .. } = scene;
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
            Self::Connections => return leak_connections(scene, None).await,
            Self::Gateway => {
                let login = users.add_with_password(culprit).await?;
                let token = api.call::<pb::AuthenticateResponse>(AUTHENTICATE, &login).await?.token;
                return leak_connections(scene, Some(&token)).await;
            }
            Self::Orphan => {
                users.remove(culprit).await?;
                return leak_connections(scene, None).await;
            }
            Self::Observers => return leak_observers(api, culprit, scale / 100).await,
            Self::Logins => {
                let login = users.add_with_password(culprit).await?;
                at_once(&api, AUTHENTICATE, &login, scale / 10_000).await?;
            }
            Self::Compares => compare_all(&api, culprit, *scale).await?,
            Self::Throttled => {
                // Nothing is stored, so that etcd's quota lasts until the last accident.
                let failure = vec![put_operation(large_put(culprit, 0))];
                let txn = pb::TxnRequest { failure, ..Default::default() };
                at_once(&api, grpc::TXN, &txn, scale / 4_000).await?;
            }
            Self::Rewrite => rewrite_all(&api, culprit, scale / 50_000).await?,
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
                    if !is_accepted(api.call(grpc::PUT, &large_put(culprit, 0)).await)? {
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

fn put_operation(put: pb::PutRequest) -> pb::RequestOp {
    message::operation(request_op::Request::RequestPut(put))
}

fn large_put(user: &User, number: u64) -> pb::PutRequest {
    let mut value = vec![0; LARGE_VALUE_BYTES];
    rand::rng().fill_bytes(&mut value);
    message::put(user.key(number), value)
}

async fn at_once(api: &Api, path: &str, request: &impl prost::Message, count: u64) -> Result<()> {
    let results = join_all((0..count).map(|_| api.call(path, request))).await;
    results.into_iter().try_for_each(|result| is_accepted(result).map(drop))
}

/// 50 transactions at once, which each compare 50,000 keys.
async fn compare_all(api: &Api, user: &User, scale: u64) -> Result<()> {
    fill(api, user, scale / 20).await?;
    let pb::DeleteRangeRequest { key, range_end, .. } = user.delete_all();
    let result = pb::compare::CompareResult::Greater.into();
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare { result, key, range_end, ..Default::default() }],
        success: vec![put_operation(message::put(user.key(0), "value"))],
        failure: Vec::new(),
    };
    at_once(api, grpc::TXN, &txn, scale / 20_000).await
}

/// Writes large keys twice, and then once more in one transaction that keeps their values.
async fn rewrite_all(api: &Api, user: &User, keys: u64) -> Result<()> {
    for number in 0..2 * keys {
        is_accepted(api.call(grpc::PUT, &large_put(user, number % keys)).await)?;
    }
    let keep = |number| {
        put_operation(pb::PutRequest { ignore_value: true, ..message::put(user.key(number), "") })
    };
    let txn = pb::TxnRequest { success: (0..keys).map(keep).collect(), ..Default::default() };
    at_once(api, grpc::TXN, &txn, 1).await
}

/// 2,500 connections to one member, each with one request. With a token, that goes to the JSON gateway.
async fn leak_connections(scene: &Scene, token: Option<&str>) -> Result<Leaked> {
    let Scene { root, culprit, scale, .. } = scene;
    let mut leaked = Vec::new();
    for _ in 0..scale / 400 {
        // The member may close a connection at any point.
        let Ok(api) = culprit.connect(0).await else { continue };
        match token {
            Some(token) => {
                let (gateway, empty) = (api.clone().with_token(token)?, serde_json::json!({}));
                drop(gateway.send_json(http::Method::POST, "/v3/lease/leases", &empty).await);
            }
            None => drop(api.range(&message::get(culprit.key(0))).await),
        }
        leaked.push((api, None));
    }
    let member = Endpoint { socket: culprit.members[0].socket, ..root.address };
    let entered = async { root.connect_to(member).await?.revision().await };
    entered.await.context("root cannot connect")?;
    Ok(leaked)
}

async fn leak_observers(api: Api, user: &User, count: u64) -> Result<Leaked> {
    let name = user.key(0);
    let campaign = CampaignRequest { name: name.clone(), ..Default::default() };
    api.call::<()>("/v3electionpb.Election/Campaign", &campaign).await?;
    let (observe, mut leaked) = (LeaderRequest { name }, Vec::new());
    for _ in 0..count {
        let Ok(mut stream) = api.download("/v3electionpb.Election/Observe", &observe).await else {
            break;
        };
        if stream.next::<()>().await.is_err() {
            break;
        }
        leaked.push((api.clone(), Some(stream)));
    }
    Ok(leaked)
}

/// Puts small keys, until there are `count` or the tenant is full.
async fn fill(api: &Api, user: &User, count: u64) -> Result<()> {
    for first in (0..count).step_by(PUTS_PER_TXN as usize) {
        let put = |number| put_operation(message::put(user.key(number), "value"));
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
