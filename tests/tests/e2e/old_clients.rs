//! Real clients whose HTTP/2 differs from that of today's Go client: etcd's older Go clients, in the
//! `etcdctl` of each release, and gRPC's C core, in Python's `grpcio`.
//!
//! Each derives `:authority` from its endpoints in its own way, so each connects by every `Route`.
//! With `INSTAR_TEST_SUBJECT=etcd`, the cases show that etcd serves all of them.
//!
//! Each client puts, gets and watches a key, and grants, renews and revokes a lease. It does so with one endpoint and
//! with three, with and without TLS, and through a Unix socket without TLS. The versions are pinned in
//! `tests/etcd-3.4`, `etcd-3.5.0`, `etcd-3.5`, `etcd-3.6` and `grpc-python`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tests::case::{Case, TestContext, Verdict};
use tests::certificates::Authority;
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, READY_TIMEOUT};
use tests::ctl::Ctl;
use tests::etcd::{Release, target_dir};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use crate::old_clients;
use crate::takeover::{etcd, without};

pub const CASES: &[Case] = &tests::cases![
    old_clients::go_client_3_4_works: compiling slow,
    old_clients::go_client_3_5_0_works: compiling slow,
    old_clients::go_client_3_5_works: compiling slow,
    old_clients::go_client_3_6_works: compiling slow,
    old_clients::grpc_c_core_works: compiling slow,
    old_clients::keys_only_has_the_lease_until_etcd_3_6: slow,
];

const PYTHON_CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/grpc-python");
const LEASE_TTL_S: i64 = 600;

/// How a client names the cluster.
#[derive(Clone, Copy, Debug)]
enum Route {
    One,
    Several,
    Socket,
}

enum OldClient {
    Go(PathBuf),
    CCore(Ctl),
}

async fn go_client_3_4_works(ctx: TestContext) -> Result<Verdict> {
    go_client_works(&ctx, Release::V3_4, "3.4.").await
}

async fn go_client_3_5_0_works(ctx: TestContext) -> Result<Verdict> {
    go_client_works(&ctx, Release::V3_5_0, "3.5.0\n").await
}

async fn go_client_3_5_works(ctx: TestContext) -> Result<Verdict> {
    go_client_works(&ctx, Release::V3_5, "3.5.").await
}

async fn go_client_3_6_works(ctx: TestContext) -> Result<Verdict> {
    go_client_works(&ctx, Release::V3_6, "3.6.").await
}

async fn go_client_works(ctx: &TestContext, release: Release, version: &str) -> Result<Verdict> {
    let etcdctl = match release.etcdctl() {
        Ok(etcdctl) => etcdctl,
        Err(reason) => return Ok(Verdict::Skipped(reason)),
    };
    let printed = Ctl::new(&etcdctl).succeeds("version").await?;
    ensure!(printed.starts_with(&format!("etcdctl version: {version}")), "{printed}");
    use_every_route(ctx, &OldClient::Go(etcdctl)).await
}

async fn grpc_c_core_works(ctx: TestContext) -> Result<Verdict> {
    match c_core()? {
        Ok(client) => use_every_route(&ctx, &OldClient::CCore(client)).await,
        Err(reason) => Ok(Verdict::Skipped(reason)),
    }
}

/// Installs `grpcio`, once per run. Returns the command that makes one call, or what this host lacks.
pub fn c_core() -> Result<Result<Ctl, String>> {
    static IS_INSTALLED: Mutex<bool> = Mutex::new(false);
    // Debian has `ensurepip` in a package of its own.
    let check = "import ensurepip, sys, venv; assert sys.version_info >= (3, 15)";
    if !Command::new("python3").args(["-c", check]).output().is_ok_and(|it| it.status.success()) {
        return Ok(
            Err("grpcio needs Python 3.15 or later, on Debian with python3-venv".to_owned()),
        );
    }
    let venv = target_dir().join("grpc-python");
    let mut is_installed = IS_INSTALLED.lock();
    if !*is_installed {
        ensure!(Command::new("python3").args(["-m", "venv"]).arg(&venv).status()?.success());
        let mut pip = Command::new(venv.join("bin/pip"));
        pip.args(["install", "--quiet", "--disable-pip-version-check", "-r", "requirements.txt"]);
        ensure!(pip.current_dir(PYTHON_CLIENT).status()?.success(), "cannot install grpcio");
        *is_installed = true;
    }
    Ok(Ok(Ctl::new(venv.join("bin/python")).flags(&[format!("{PYTHON_CLIENT}/call.py")])))
}

/// Reports all routes that fail, not only the first.
async fn use_every_route(ctx: &TestContext, client: &OldClient) -> Result<Verdict> {
    let spec = |name| ClusterSpec::new(ctx.subject, 3, &ctx.directory.join(name));
    let socket = ctx.directory.join("socket");
    let mut plain = spec("plain").prepare()?;
    let urls = format!("http://{},unix://{}", plain.members[0].address, socket.display());
    plain.members[0].set_flag("listen-client-urls", &urls);
    plain.start_all().await?;
    let authority = Authority::new(&ctx.directory, "authority")?;
    let identity = authority.sign("member", |_| {})?;
    let secure = spec("secure").with_mutual_tls(&authority, &identity)?.start().await?;
    let tls_flags = authority.flags(&identity);
    let no_flags = Vec::new();

    let mut failures = Vec::new();
    for (route, cluster, flags) in [
        (Route::One, &plain, &no_flags),
        (Route::Several, &plain, &no_flags),
        (Route::Socket, &plain, &no_flags),
        (Route::One, &secure, &tls_flags),
        (Route::Several, &secure, &tls_flags),
    ] {
        let scheme = if flags.is_empty() { "http" } else { "https" };
        let endpoints = match route {
            Route::One => client.endpoints(scheme, &cluster.addresses()[..1]),
            Route::Several => client.endpoints(scheme, &cluster.addresses()),
            Route::Socket => format!("unix://{}", socket.display()),
        };
        let key = format!("{scheme}/{route:?}");
        if let Err(error) = client.exercise(&endpoints, flags, cluster, &key).await {
            failures.push(format!("{key}: {error:#}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(Verdict::Passed)
}

impl OldClient {
    fn endpoints(&self, scheme: &str, addresses: &[String]) -> String {
        match (self, addresses) {
            (Self::Go(_), _) => {
                Vec::from_iter(addresses.iter().map(|it| format!("{scheme}://{it}"))).join(",")
            }
            (Self::CCore(_), [address]) => address.clone(),
            (Self::CCore(_), _) => format!("ipv4:{}", addresses.join(",")),
        }
    }

    async fn exercise(
        &self,
        endpoints: &str,
        flags: &[String],
        cluster: &Cluster,
        key: &str,
    ) -> Result<()> {
        let observer = cluster.client(1);
        match self {
            Self::Go(etcdctl) => {
                let ctl = Ctl::new(etcdctl).flags("--dial-timeout=20s --command-timeout=20s");
                use_etcdctl(&ctl.at(endpoints).flags(flags), &observer, key).await?;
            }
            Self::CCore(ctl) => {
                use_c_core(&ctl.at(endpoints).flags(flags), &observer, key).await?;
            }
        }
        ensure!(observer.get(key).await?.kvs.is_empty(), "the key outlived its lease");
        Ok(())
    }
}

/// Returns the revision of the put.
async fn must_be_stored(observer: &Client, key: &str, lease: i64) -> Result<i64> {
    match &observer.get(key).await?.kvs[..] {
        [stored] if stored.value == "value" && stored.lease == lease => Ok(stored.mod_revision),
        other => bail!("another client reads {other:?}"),
    }
}

/// Puts a key with a lease, and reads it. A watcher gets that put from the history, and then the
/// delete when the lease is revoked.
async fn use_etcdctl(ctl: &Ctl, observer: &Client, key: &str) -> Result<()> {
    let granted = ctl.json(&format!("lease grant {LEASE_TTL_S} -w json")).await?;
    let lease = granted["ID"].as_i64().with_context(|| format!("no ID in {granted}"))?;
    let printed = ctl.trimmed(&format!("put {key} value --lease={lease:x}")).await?;
    ensure!(printed == "OK", "put printed {printed:?}");
    let revision = must_be_stored(observer, key, lease).await?;
    let printed = ctl.succeeds(&["get", key]).await?;
    ensure!(printed == format!("{key}\nvalue\n"), "get printed {printed:?}");
    let printed = ctl.succeeds(&format!("lease keep-alive --once {lease:x}")).await?;
    ensure!(printed.contains(&format!("TTL({LEASE_TTL_S})")), "keep-alive printed {printed:?}");

    let mut watch = Stream::start(&ctl.flags(&format!("watch {key} --rev={revision}")))?;
    let event = [watch.line().await?, watch.line().await?, watch.line().await?];
    ensure!(event == ["PUT", key, "value"], "watch printed {event:?}");
    ctl.succeeds(&format!("lease revoke {lease:x}")).await?;
    let event = [watch.line().await?, watch.line().await?];
    ensure!(event == ["DELETE", key], "watch printed {event:?}");
    Ok(())
}

/// Makes the same requests as `use_etcdctl`.
async fn use_c_core(ctl: &Ctl, observer: &Client, name: &str) -> Result<()> {
    let key = || name.to_owned().into();
    let grant = pb::LeaseGrantRequest { id: 0, ttl: LEASE_TTL_S };
    let granted: pb::LeaseGrantResponse = call(ctl, "Lease/LeaseGrant", &grant).await?;
    let lease = granted.id;
    let put = pb::PutRequest { key: key(), value: "value".into(), lease, ..Default::default() };
    let put: pb::PutResponse = call(ctl, "KV/Put", &put).await?;
    let revision = must_be_stored(observer, name, lease).await?;
    ensure!(put.header.unwrap_or_default().revision == revision, "{put:?}");
    let range = pb::RangeRequest { key: key(), ..Default::default() };
    let found: pb::RangeResponse = call(ctl, "KV/Range", &range).await?;
    ensure!(found.kvs == observer.get(name).await?.kvs, "{found:?}");
    let renew = request(ctl, "Lease/LeaseKeepAlive", &pb::LeaseKeepAliveRequest { id: lease });
    let renewed: pb::LeaseKeepAliveResponse =
        Stream::start(&renew.flags("--stream"))?.message().await?;
    ensure!((renewed.id, renewed.ttl) == (lease, LEASE_TTL_S), "{renewed:?}");

    let create =
        pb::WatchCreateRequest { key: key(), start_revision: revision, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut watch = Stream::start(&request(ctl, "Watch/Watch", &create).flags("--stream"))?;
    ensure!(watch.message::<pb::WatchResponse>().await?.created, "the watcher is not created");
    let events = watch.message::<pb::WatchResponse>().await?.events;
    ensure!(events.len() == 1 && events[0].kv.as_ref() == found.kvs.first(), "{events:?}");
    let revoke = pb::LeaseRevokeRequest { id: lease };
    call::<pb::LeaseRevokeResponse>(ctl, "Lease/LeaseRevoke", &revoke).await?;
    let events = watch.message::<pb::WatchResponse>().await?.events;
    ensure!(events.len() == 1 && events[0].r#type().as_str_name() == "DELETE", "{events:?}");
    Ok(())
}

fn request(ctl: &Ctl, method: &str, message: &impl Message) -> Ctl {
    ctl.flags(&[format!("/etcdserverpb.{method}"), STANDARD.encode(message.encode_to_vec())])
}

async fn call<M: Message + Default>(ctl: &Ctl, method: &str, message: &impl Message) -> Result<M> {
    decode(&request(ctl, method, message).trimmed(&[""; 0]).await?)
}

fn decode<M: Message + Default>(line: &str) -> Result<M> {
    Ok(M::decode(&STANDARD.decode(line)?[..])?)
}

/// A client that prints the responses of a stream. It is killed on drop.
struct Stream {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Stream {
    fn start(command: &Ctl) -> Result<Self> {
        let mut child = command.spawn(&[""; 0])?;
        let lines = BufReader::new(child.stdout.take().context("standard output")?).lines();
        Ok(Self { child, lines })
    }

    async fn line(&mut self) -> Result<String> {
        let line = tokio::time::timeout(READY_TIMEOUT, self.lines.next_line()).await;
        if let Some(line) = line.context("the stream has no further response")?? {
            return Ok(line);
        }
        let mut error = Vec::new();
        let mut stderr = self.child.stderr.take().context("standard error")?;
        tokio::io::copy(&mut stderr, &mut error).await?;
        bail!("the stream has ended: {}", String::from_utf8_lossy(&error))
    }

    async fn message<M: Message + Default>(&mut self) -> Result<M> {
        decode(&self.line().await?)
    }
}

/// A program that was written for those releases may rely on that field.
async fn keys_only_has_the_lease_until_etcd_3_6(ctx: TestContext) -> Result<Verdict> {
    const LEASE: i64 = 7;
    let lease_in_listing = async |spec: ClusterSpec| {
        let cluster = spec.start().await?;
        let client = cluster.client(0);
        client.grant(LEASE, LEASE_TTL_S).await?;
        client.put_leased("key", LEASE).await?;
        let request = pb::RangeRequest { key: "key".into(), keys_only: true, ..Default::default() };
        anyhow::Ok(client.range(request).await?.kvs.first().context("the key is missing")?.lease)
    };
    for (release, expected) in
        [(Release::V3_4, LEASE), (Release::V3_5, LEASE), (Release::V3_6, LEASE), (Release::V3_7, 0)]
    {
        if let Some(skipped) = without(release) {
            return Ok(skipped);
        }
        let spec = etcd(release, 1, &ctx.directory.join(format!("{release:?}")))?;
        let found = lease_in_listing(spec).await?;
        ensure!(found == expected, "{release:?} returns the lease {found}");
    }
    let found = lease_in_listing(ClusterSpec::new(ctx.subject, 1, &ctx.directory)).await?;
    ensure!(found == 0, "the server returns the lease {found}, and etcd 3.7 none");
    Ok(Verdict::Passed)
}
