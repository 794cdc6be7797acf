//! Linearizable, serializable, historical and paged queries on a follower.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::ctl::{Ctl, Output};
use tests::needs_instar;

use super::{ctl_at, fails, with_probe};
use crate::raw;

const GET: &str = r#"module query probe run [{"op":"get","key":"/p/a"}]"#;
/// Three pages, each with its number and the key.
const PAGED: &str = r#"[{"op":"page","of":3},{"op":"get","key":"/p/a"}]"#;

async fn put(client: &Client, value: &str) -> Result<i64> {
    Ok(client.put("/p/a", value).await?.header.context("a header")?.revision)
}

async fn value(ctl: &Ctl, flags: &str) -> Result<Value> {
    Ok(ctl.json(format!("{GET} {flags}").trim_end()).await?[0]["value"].clone())
}

/// Formats the pages of [`PAGED`] as `number=value`.
fn pages(printed: &str) -> Result<Vec<String>> {
    let page = |line| {
        let page: Value = serde_json::from_str(line)?;
        Ok(format!("{}={}", page[0], page[1]["value"].as_str().context("a value")?))
    };
    printed.lines().map(page).collect()
}

pub async fn queries_are_consistent_and_paged(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (mut cluster, _) = with_probe(&ctx, 3, "").await?;
    let leader = cluster.leader().await?;
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let (client, address) = (cluster.client(leader), cluster.members[follower].address.clone());
    let ctl = ctl_at(&address, &ctx)?;

    let first = put(&client, "old").await?;
    ensure!(value(&ctl, "").await? == "old");
    let second = put(&client, "new").await?;
    ensure!(value(&ctl, "").await? == "new");
    ensure!(value(&ctl, &format!("--rev={first}")).await? == "old");
    fails(&ctl, &format!("{GET} --rev=1000"), &["future revision"]).await?;
    let written = ctl.json(r#"module query probe run [{"op":"delete","key":"/p/a"}]"#).await?;
    ensure!(written[0]["refusal"] == "read-only", "{written}");

    check_pages(&ctl, &client).await?;
    check_pages_over_http(&address, &client).await?;
    ctl.succeeds(&format!("compaction {second}")).await?;
    fails(&ctl, &format!("{GET} --rev={first}"), &["compacted"]).await?;

    // Without a quorum, only a serializable query is answered.
    put(&client, "last").await?;
    ensure!(value(&ctl, "").await? == "last");
    cluster.members[leader].kill();
    cluster.members[other].kill();
    ensure!(value(&ctl, "--consistency=s").await? == "last");
    let output = ctl.run(&format!("{GET} --command-timeout=1s")).await?;
    ensure!(!output.succeeded(), "a linearizable query needs no quorum: {output:?}");
    Ok(Verdict::Passed)
}

/// All pages are read at the revision of the first.
async fn check_pages(ctl: &Ctl, client: &Client) -> Result<()> {
    let query = format!("module query probe run {PAGED}");
    ensure!(pages(&ctl.succeeds(&query).await?)? == ["0=new", "1=new", "2=new"]);
    let Output { stdout, stderr, .. } = ctl.run(&format!("{query} --pages=1")).await?;
    ensure!(pages(&stdout)? == ["0=new"], "{stdout} {stderr}");
    let token = stderr.split_whitespace().find(|word| word.starts_with("--page-token="));
    let token = token.with_context(|| format!("no token in: {stderr}"))?;
    put(client, "newer").await?;
    ensure!(pages(&ctl.succeeds(&format!("{query} {token}")).await?)? == ["1=new", "2=new"]);
    fails(ctl, &format!("{query} --page-token=____"), &["InvalidArgument", "token"]).await
}

async fn check_pages_over_http(address: &str, client: &Client) -> Result<()> {
    let revision = put(client, "web").await?.to_string();
    let (mut token, mut found) = (Some(String::new()), Vec::new());
    while let Some(current) = token.filter(|_| found.len() < 4) {
        let path = format!("/instar/v1/queries/probe/run?page_token={current}");
        let response = raw::http_with(address, "POST", &path, &[], PAGED).await?;
        let header = |name| response.headers.iter().find(|it| it.0 == name).map(|it| it.1.clone());
        ensure!(header("instar-revision").as_ref() == Some(&revision), "{response:?}");
        found.extend(pages(&response.body)?);
        token = header("instar-next-page-token");
        put(client, "later").await?;
    }
    ensure!(found == ["0=web", "1=web", "2=web"], "{found:?}");
    let path = format!("/instar/v1/queries/probe/run?revision={revision}&serializable=true");
    let response = raw::http_with(address, "POST", &path, &[], PAGED).await?;
    ensure!(pages(&response.body)? == ["0=web"], "{response:?}");
    Ok(())
}
