//! What a member refuses, and keeps to itself, without any flag that asks for it.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tests::case::{TestContext, Verdict};
use tests::certificates::{Authority, write};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::ctl::{Ctl, ROOT, text};
use tests::needs_instar;
use tests::wait::{eventually, until};
use tokio::io::AsyncReadExt;

use super::withdrawals::enable;
use crate::raw;

const PASSWORD: &str = "canary-password";

fn spec(ctx: &TestContext, members: usize, name: &str) -> ClusterSpec {
    ClusterSpec::new(Program::Instar, members, &ctx.directory.join(name)).flag("bcrypt-cost", 4)
}

async fn start_with_auth(spec: ClusterSpec) -> Result<Cluster> {
    let mut cluster = spec.start().await?;
    enable(&cluster.client(0)).await?;
    let token = cluster.client(0).authenticate(ROOT.0, ROOT.1).await?;
    cluster.members.iter_mut().for_each(|member| member.token = Some(token.clone()));
    Ok(cluster)
}

pub async fn joining_needs_credentials(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = start_with_auth(spec(&ctx, 3, "plain").flag("auto-join", true)).await?;
    let (old_id, url) = (cluster.id(0, 2).await?, cluster.members[2].peer_url());
    let lost = &mut cluster.members[2];
    lost.kill();
    fs::remove_dir_all(&lost.data_directory)?;
    lost.spawn()?;
    lost.wait_logged("does not verify peer certificates").await?;
    ensure!(cluster.client(0).members().await?.iter().any(|member| member.id == old_id));
    // It is now a stranger with a new name.
    cluster.remove(0, old_id).await?;
    let stranger = &mut cluster.members[2];
    stranger.kill();
    stranger.spawn()?;
    stranger.wait_logged("does not verify peer certificates").await?;
    ensure!(cluster.client(0).members().await?.len() == 2);
    let root = Ctl::instarctl()?.of(&cluster.members[0]);
    let add = ["member", "add", &cluster.members[2].name, "--peer-urls", &url];
    eventually("the member is added", async || root.succeeds(&add).await).await?;
    cluster.members[2].wait_ready().await?;
    drop(cluster);

    let authority = Authority::new(&ctx.directory, "ca")?;
    let secure = spec(&ctx, 3, "tls").with_mutual_tls(&authority, &authority.sign("m", |_| {})?)?;
    let mut cluster = start_with_auth(secure.flag("auto-join", true)).await?;
    let lost = &mut cluster.members[2];
    lost.kill();
    fs::remove_dir_all(&lost.data_directory)?;
    lost.start().await?;
    Ok(Verdict::Passed)
}

pub async fn foreign_pages_are_refused(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd serves every page");
    let cluster = spec(&ctx, 1, "member").start().await?;
    let address = &cluster.members[0].address;
    let (browser, rebound) = (("Accept-Language", "en"), ("Host", "rebound.test"));
    let own = format!("http://{address}");
    for (method, path, headers, status) in [
        ("POST", "/v3/kv/put", &[("Origin", "https://foreign.test")][..], "403"),
        ("POST", "/v3/kv/put", &[("Origin", "http://rebound.test"), rebound], "421"),
        ("GET", "/metrics", &[browser, rebound], "421"),
        ("GET", "/debug/vars", &[browser, rebound], "421"),
        ("GET", "/metrics", &[("Origin", "https://foreign.test")], "200"),
        ("GET", "/metrics", &[browser], "200"),
        // A program may use any name, and some send their own origin.
        ("POST", "/v3/kv/range", &[rebound], "200"),
        ("POST", "/v3/kv/range", &[("Origin", own.as_str())], "200"),
    ] {
        let body = if method == "POST" { r#"{"key":"YQ=="}"# } else { "" };
        let response = raw::http_with(address, method, path, headers, body).await?;
        let is_shared = response
            .headers
            .iter()
            .any(|(name, _)| name.eq_ignore_ascii_case("access-control-allow-origin"));
        ensure!(
            response.status == status && !is_shared,
            "{path} with {headers:?}: {}",
            response.status
        );
    }
    ensure!(cluster.client(0).get("a").await?.kvs.is_empty());
    Ok(Verdict::Passed)
}

pub async fn ignored_protection_stops_only_a_new_member(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd ignores the flags");
    let mut cluster = spec(&ctx, 1, "member").prepare()?;
    let member = &mut cluster.members[0];
    // The member's own flags become its file, and stay beside it.
    let keys = member.flags.iter().filter_map(|flag| flag.strip_prefix("--")?.split_once('='));
    let keys =
        serde_json::Map::from_iter(keys.map(|(name, value)| (name.to_owned(), json!(value))));
    let file = write(ctx.directory.join("config.json"), json!(keys).to_string())?;
    let archive = ctx.directory.join("archive");
    member.set_flag("config-file", &file);
    member.set_flag("archive-url", &text(&archive));
    member.set_flag("archive-unencrypted", "true");
    member.set_flag("client-cert-auth", "true");
    member.spawn()?;
    ensure!(!member.wait_exit(Duration::from_secs(60)).await?.status.success());
    ensure!(
        member.log().contains("--client-cert-auth or its variable is ignored"),
        "{}",
        member.log()
    );
    member.set_flag("client-cert-auth", "false");
    member.start().await?;
    until("the archive has begun", async || Ok(archive.exists())).await?;
    member.set_flag("client-cert-auth", "true");
    member.set_flag("archive-unencrypted", "false");
    member.kill();
    member.start().await?;
    let doctor = Ctl::instarctl()?.of(member).run("doctor").await?;
    let says = |part: &str| doctor.stdout.contains(part);
    ensure!(!doctor.succeeded() && says("--client-cert-auth") && says("--archive-"), "{doctor:?}");
    Ok(Verdict::Passed)
}

pub async fn promote_uses_the_tls_flags(ctx: TestContext) -> Result<Verdict> {
    const TLS_HANDSHAKE: u8 = 22;
    needs_instar!(ctx);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let authority = Authority::new(&ctx.directory, "ca")?;
    let ctl = Ctl::instarctl()?.as_user("root", PASSWORD).flags(&["--cacert", &authority.file]);
    let _promote = ctl.spawn(&format!("promote {}", listener.local_addr()?))?;
    ensure!(listener.accept().await?.0.read_u8().await? == TLS_HANDSHAKE);
    Ok(Verdict::Passed)
}

/// The files and directories below `path` that other users may use.
fn open_files(path: &Path) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path)? {
        let path = entry?.path();
        // A file that is being written may have been renamed.
        let Ok(metadata) = path.metadata() else { continue };
        found.extend((metadata.mode() & 0o077 != 0).then(|| text(&path)));
        if metadata.is_dir() {
            found.extend(open_files(&path)?);
        }
    }
    Ok(found)
}

pub async fn files_and_endpoints_keep_secrets(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let files = ctx.directory.join("files");
    fs::create_dir(&files)?;
    let file = |name: &str| text(&files.join(name));
    for earlier in ["requests.log", "keys.jsonl", "backup.db.part"] {
        fs::write(file(earlier), "")?;
        fs::set_permissions(file(earlier), Permissions::from_mode(0o644))?;
    }
    let spec =
        spec(&ctx, 1, "member").flag("archive-url", file("")).flag("archive-unencrypted", true);
    let spec = spec.flag("request-log", file("requests.log")).flag("discovery-password", PASSWORD);
    let mut cluster = spec.start().await?;
    let member = &mut cluster.members[0];
    let ctl = Ctl::instarctl()?.of(member);
    ctl.succeeds("module install queue").await?;
    ctl.succeeds(&["module", "call", "queue", "push", r#"{"queue":"customer","body":1}"#]).await?;
    ctl.succeeds(&["export", "/", &file("keys.jsonl")]).await?;
    ctl.save(&files.join("backup.db")).await?;
    eventually("the archive is complete", async || ctl.succeeds("archive check").await).await?;
    ensure!(open_files(&files)?.is_empty(), "{:?}", open_files(&files)?);

    let address = member.address.clone();
    let gauges = async || {
        let metrics = raw::http(&address, "GET", "/metrics").await?.body;
        metrics.contains("instar_module_gauge{").then_some(metrics).context("no gauge yet")
    };
    ensure!(!eventually("the module is measured", gauges).await?.contains("customer"));
    ensure!(!raw::http(&address, "GET", "/debug/vars").await?.body.contains(PASSWORD));
    member.kill();
    member.set_flag("metrics-item-names", "true");
    member.start().await?;
    ensure!(eventually("the module is measured", gauges).await?.contains("customer"));

    let ctl =
        Ctl::instarctl()?.at(&format!("http://root:{PASSWORD}@{address}")).with_long_timeouts();
    for (variable, before) in
        [("USER", "root:"), ("PASSWORD", ""), ("AUTH_JWT_TOKEN", ""), ("PASSWD", "")]
    {
        let ctl = ctl.clone().env(&format!("ETCDCTL_{variable}"), format!("{before}{PASSWORD}"));
        let output = ctl.run("--debug get a").await?;
        ensure!(output.succeeded() && !format!("{output:?}").contains(PASSWORD), "{output:?}");
    }
    Ok(Verdict::Passed)
}
