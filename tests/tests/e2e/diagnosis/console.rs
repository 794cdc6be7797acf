//! `instarctl console`, with the requests that a browser makes.

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::certificates::Authority;
use tests::cluster::{ClusterSpec, Program};
use tests::ctl::Ctl;

use crate::ctl::scenarios::{next_lines, printed};
use crate::raw::{http, http_with};

pub async fn console_is_served_through_mutual_tls(ctx: TestContext) -> Result<Verdict> {
    let authority = Authority::new(&ctx.directory, "ca")?;
    let identity = authority.sign("member", |_| {})?;
    let spec = ClusterSpec::new(Program::Instar, 1, &ctx.directory);
    let mut cluster = spec.with_mutual_tls(&authority, &identity)?.start().await?;
    let member = &mut cluster.members[0];
    let flags = authority.flags(&authority.sign("operator", |_| {})?);
    let ctl = Ctl::instarctl()?.of(member).flags(&flags);
    let mut console = ctl.spawn("console")?;
    let url = next_lines(&mut printed(&mut console)?, 1).await?.remove(0);
    let (address, path) = url.trim_start_matches("http://").split_once('/').context("a path")?;
    ensure!(address.starts_with("127.0.0.1:"), "{url}");
    ensure!(http(address, "GET", &format!("/{path}")).await?.body.contains("main.js"));

    let own = format!("http://{address}");
    let post = async |name: &str, origin: &str, body: &str| {
        http_with(address, "POST", &format!("/{path}api/{name}"), &[("Origin", origin)], body).await
    };
    ensure!(post("session", &own, "{}").await?.body.contains(r#""certificate_name":"operator""#));
    let put = r#"{"success":[{"request_put":{"key":"YQ=="}}]}"#;
    ensure!(post("etcdserverpb.KV/Txn", "http://example.test", put).await?.status == "403");
    ensure!(member.client().get("a").await?.count == 0);
    ensure!(post("etcdserverpb.KV/Txn", &own, put).await?.status == "200");
    ensure!(member.client().get("a").await?.count == 1);
    let gateway = format!("/{}", path.replace("ui/", "version"));
    for other in ["/ui/", &format!("/{}/ui/", "0".repeat(32)), &gateway] {
        ensure!(http(address, "GET", other).await?.status == "404", "{other} is served");
    }

    member.kill();
    ensure!(post("session", &own, "{}").await?.status == "502");
    member.start().await?;
    ensure!(post("session", &own, "{}").await?.status == "200");
    member.kill();
    member.flags.push("--console=off".to_owned());
    member.start().await?;
    ctl.fails("console", "start the member with --console=on").await?;
    Ok(Verdict::Passed)
}

pub async fn console_leaves_a_frozen_member(ctx: TestContext) -> Result<Verdict> {
    let spec = ClusterSpec::new(Program::Instar, 2, &ctx.directory).flag("console", "on");
    let mut cluster = spec.start().await?;
    let mut console = Ctl::instarctl()?.at(&cluster.addresses().join(",")).spawn("console")?;
    let url = next_lines(&mut printed(&mut console)?, 1).await?.remove(0);
    let (address, path) = url.trim_start_matches("http://").split_once('/').context("a path")?;
    let path = format!("/{path}");
    for member in &mut cluster.members {
        member.pause()?;
        // The request that reached the frozen member must end too.
        let first = http(address, "GET", &path).await?.status;
        ensure!(first == "502" || first == "200", "{first}");
        ensure!(http(address, "GET", &path).await?.status == "200");
        member.resume()?;
    }
    Ok(Verdict::Passed)
}
