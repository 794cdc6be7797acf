//! One tenant sends random requests of every method, beside a backlog of costly transactions and of logins.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, Value};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op};
use tests::ctl::ROOT;
use tests::needs_instar;
use tests::watching::WatchStream;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::{PASSWORD, create, enable_auth, spec};

/// The transactions, and the logins, that the tenant keeps in flight.
const BACKLOG: i64 = 200;
const RANDOM_SENDERS: u64 = 8;
const PACKAGES: [&str; 5] = ["etcdserverpb", "v3lockpb", "v3electionpb", "grpc.", "instar.v1"];

pub async fn others_are_served_while_one_tenant_floods_every_method(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, 1).flag("bcrypt-cost", 7).start().await?;
    let member = &cluster.members[0];
    let ctl = enable_auth(member).await?;
    let red = create(&ctl, member, "red", "--max-bytes 4MiB --max-write-rate 2MiB").await?;
    let lease = create(&ctl, member, "blue", "").await?.grant(1, 600).await?.id;
    red.fill("/red/kept/", 5, 10).await?;
    let token = red.authenticate("red", PASSWORD).await?;
    let [compares, logins, passes] = [(); 3].map(|()| Arc::new(AtomicI64::new(0)));
    let mut flood = JoinSet::new();
    for _ in 0..BACKLOG {
        flood.spawn(compare_forever(red.clone(), compares.clone()));
        flood.spawn(log_in_forever(red.clone(), logins.clone()));
    }
    for number in 0..RANDOM_SENDERS {
        let random = StdRng::seed_from_u64(ctx.seed ^ number);
        flood.spawn(send_forever(member.address.clone(), token.clone(), random, passes.clone()));
    }
    let count = |counter: &AtomicI64| counter.load(Ordering::Relaxed);
    let mut ahead = [Vec::new(), Vec::new()];
    while ahead[0].len() < 10 || count(&passes) < (RANDOM_SENDERS * ctx.scale) as i64 {
        for (name, password) in [("blue", PASSWORD), ROOT] {
            let before = count(&logins);
            let client = member.client().as_user(name, password).await?;
            ahead[0].push(count(&logins) - before);
            let before = count(&compares);
            client.put_leased("/blue/leased", lease).await?;
            ahead[1].push(count(&compares) - before);
            make_ordinary_calls(&client, lease).await.context(name)?;
        }
        if let Some(ended) = flood.try_join_next() {
            ended?.context("the flood has ended")?;
        }
    }
    ensure!(count(&compares) > 0 && count(&logins) > 0, "the tenant itself was not served");
    for (what, mut counts) in ["logins", "transactions"].into_iter().zip(ahead) {
        counts.sort_unstable();
        // The median, because this process may also wait for a core.
        ensure!(counts[counts.len() / 2] < BACKLOG / 4, "the others waited for {counts:?} {what}");
    }
    Ok(Verdict::Passed)
}

async fn make_ordinary_calls(client: &Client, lease: i64) -> Result<()> {
    let create = pb::WatchCreateRequest { key: "/blue/large".into(), ..Default::default() };
    let watch = WatchStream::open(client, create).await?;
    watch.wait("its creation", |log| log.created.len() == 1).await?;
    client.put("/blue/large", &"v".repeat(100_000)).await?;
    watch.wait("the event", |log| log.events(0) == 1).await?;
    ensure!(client.range(prefix("/blue/")).await?.count == 2);
    ensure!(client.keep_alive(lease).await?.ttl > 0);
    client.unlock(&client.lock("/blue/lock", lease).await?.key).await?;
    ensure!(client.alarms().await?.is_empty());
    Ok(())
}

async fn compare_forever(client: Client, applied: Arc<AtomicI64>) -> Result<()> {
    let pb::RangeRequest { key, range_end, .. } = prefix("/red/kept/");
    let result = pb::compare::CompareResult::Greater.into();
    let compare = vec![pb::Compare { result, key, range_end, ..Default::default() }; 40];
    // The put is not reached, so that a full tenant's transactions still succeed.
    let txn =
        pb::TxnRequest { compare, failure: vec![put_op("/red/missing", "")], success: Vec::new() };
    loop {
        applied.fetch_add(client.txn(txn.clone()).await.is_ok().into(), Ordering::Relaxed);
    }
}

async fn log_in_forever(client: Client, checked: Arc<AtomicI64>) -> Result<()> {
    loop {
        ensure!(client.authenticate("red", "stale").await.is_err());
        checked.fetch_add(1, Ordering::Relaxed);
    }
}

/// Sends all methods at once, again and again. Its streams stay open.
async fn send_forever(
    address: String,
    token: String,
    mut random: StdRng,
    passes: Arc<AtomicI64>,
) -> Result<()> {
    let pool = DescriptorPool::decode(proto::DESCRIPTORS)?;
    let services =
        pool.services().filter(|it| PACKAGES.iter().any(|name| it.full_name().starts_with(name)));
    let mut methods =
        Vec::from_iter(services.flat_map(|service| Vec::from_iter(service.methods())));
    let (sender, connection) = h2::client::handshake(TcpStream::connect(&address).await?).await?;
    tokio::spawn(connection);
    let mut open = Vec::new();
    loop {
        methods.shuffle(&mut random);
        let mut responses = Vec::new();
        for method in &methods {
            let uri = format!(
                "http://{address}/{}/{}",
                method.parent_service().full_name(),
                method.name()
            );
            let mut head = http::Request::post(uri)
                .header("content-type", "application/grpc")
                .header("token", &token);
            if !method.is_server_streaming() {
                head = head.header("grpc-timeout", format!("{}m", random.random_range(1..1_000)));
            }
            let body = random_message(&method.input(), &mut random, 0).encode_to_vec();
            let response = send(sender.clone(), head.body(())?, &body).await?;
            if method.is_server_streaming() {
                open.push(response)
            } else {
                responses.push(response)
            }
        }
        // Whatever the tenant gets is its own affair.
        futures_util::future::join_all(responses).await;
        passes.fetch_add(1, Ordering::Relaxed);
    }
}

async fn send(
    sender: SendRequest<Bytes>,
    head: http::Request<()>,
    body: &[u8],
) -> Result<h2::client::ResponseFuture> {
    let (response, mut stream) = sender.ready().await?.send_request(head, false)?;
    // The member may already have rejected the call.
    _ = stream
        .send_data([&[0][..], &(body.len() as u32).to_be_bytes(), body].concat().into(), true);
    Ok(response)
}

/// Its keys are the tenant's own, and its numbers hit the other tenant's lease.
fn random_message(
    descriptor: &MessageDescriptor,
    random: &mut StdRng,
    depth: usize,
) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields() {
        let is_essential =
            matches!(field.name(), "key" | "name" | "prefix" | "create_request" | "success");
        if field.is_map() || !is_essential && random.random_bool(0.7) {
            continue;
        }
        let value = match (field.kind(), field.name()) {
            (Kind::Message(inner), _) if depth < 4 => {
                Value::Message(random_message(&inner, random, depth + 1))
            }
            (Kind::Bytes, "range_end") => Value::Bytes("/red/random0".into()),
            (Kind::Bytes, "value" | "data" | "argument") => {
                Value::Bytes(vec![7; 1 << random.random_range(0..19)].into())
            }
            (Kind::Bytes, _) => {
                Value::Bytes(format!("/red/random/{}", random.random_range(0..9)).into())
            }
            (Kind::String, _) => {
                Value::String(["red", "blue"][random.random_range(0..2)].to_owned())
            }
            (Kind::Bool, _) => Value::Bool(true),
            (Kind::Int64, _) => Value::I64(random.random_range(0..4)),
            (Kind::Uint64, _) => Value::U64(random.random_range(0..4)),
            (Kind::Enum(_), _) => Value::EnumNumber(random.random_range(0..3)),
            _ => continue,
        };
        message.set_field(&field, if field.is_list() { Value::List(vec![value]) } else { value });
    }
    message
}
