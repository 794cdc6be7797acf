//! Unchanged clients and tools follow the example in `examples/shards`.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::ctl::{Ctl, text};
use tests::{needs_etcd, needs_instar, needs_program};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use super::{deploy, start};

const KEY: &str = "/rpc/shards/mine/a";
const FLAGS: &str = "--grant=/workers/ --mount=/rpc/shards/";

const PYTHON: &str = "
import aetcd, asyncio, sys
async def main():
    host, port = sys.argv[1].rsplit(':', 1)
    async with aetcd.Client(host, int(port)) as client:
        async for event in await client.watch(sys.argv[2].encode()):
            print(event.kv.value.decode(), flush=True)
asyncio.run(main())
";

const NODE: &str = "
const { Etcd3 } = require('etcd3');
const watcher = new Etcd3({ hosts: process.argv[1] }).watch().key(process.argv[2]).watcher();
watcher.on('put', (kv) => console.log(kv.value.toString()));
";

/// A program that prints the results of a watch.
struct Printer {
    name: &'static str,
    _child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Printer {
    fn start(name: &'static str, program: &Ctl, arguments: &[&str]) -> Result<Self> {
        let mut command = program.command(arguments);
        let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        Ok(Printer { name, _child: child, lines })
    }

    /// Reads up to a line that has the result, as text or in base64.
    async fn prints(&mut self, result: &str) -> Result<()> {
        let encoded = format!(r#""value":"{}""#, STANDARD.encode(result));
        loop {
            let line = tokio::time::timeout(Duration::from_secs(60), self.lines.next_line()).await;
            let line = line.with_context(|| format!("{} does not print {result}", self.name))??;
            let line = line.with_context(|| format!("{} has ended before {result}", self.name))?;
            if line == result || line.contains(&encoded) {
                return Ok(());
            }
        }
    }
}

async fn all_print_the_share(printers: &mut [Printer], client: &Client) -> Result<usize> {
    let share = client.get(KEY).await?.kvs.pop().context("no result")?.value;
    for printer in printers {
        printer.prints(str::from_utf8(&share)?).await?;
    }
    Ok(serde_json::from_slice::<Vec<u32>>(&share)?.len())
}

/// A second worker joins, and its lease ends.
async fn shards_move(printers: &mut [Printer], client: &Client) -> Result<()> {
    client.put("/workers/a", "").await?;
    ensure!(all_print_the_share(printers, client).await? == 16);
    let lease = client.grant(0, 600).await?.id;
    client.put_leased("/workers/b", lease).await?;
    ensure!((1..16).contains(&all_print_the_share(printers, client).await?));
    client.revoke(lease).await?;
    ensure!(all_print_the_share(printers, client).await? == 16);
    Ok(())
}

/// `etcdctl` uses etcd's Go client.
pub async fn tools_show_the_example(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_etcd!();
    needs_program!("curl");
    let (mut cluster, ctl, client) = start(&ctx).await?;
    deploy(&ctx, &ctl, modules::SHARDS, FLAGS).await?;
    let etcdctl = Ctl::etcdctl()?.of(&cluster.members[0]).with_long_timeouts();
    let url = format!("http://{}/v3/watch", cluster.members[0].address);
    let body = format!(r#"{{"create_request":{{"key":"{}"}}}}"#, STANDARD.encode(KEY));
    let mut printers = vec![
        Printer::start("etcdctl", &etcdctl, &["watch", KEY])?,
        Printer::start("instarctl", &ctl, &["watch", KEY])?,
        Printer::start(
            "the gateway",
            &Ctl::new("curl"),
            &["-sN", "--noproxy", "*", &url, "-d", &body],
        )?,
    ];
    shards_move(&mut printers, &client).await?;
    // The tools resume their watches, from a revision that does not exist yet.
    printers.pop();
    cluster.members[0].kill();
    cluster.members[0].start().await?;
    all_print_the_share(&mut printers, &cluster.client(0)).await?;
    for tool in [&etcdctl, &ctl] {
        let ended = tool.run("watch /rpc/shards/other").await?;
        ensure!(ended.stderr.contains("other") && !ended.succeeded(), "{ended:?}");
    }
    Ok(Verdict::Passed)
}

pub async fn etcd_clients_work_unchanged(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("python3");
    needs_program!("npm");
    let (cluster, ctl, client) = start(&ctx).await?;
    deploy(&ctx, &ctl, modules::SHARDS, FLAGS).await?;
    let venv = ctx.directory.join("venv");
    Ctl::new("python3").succeeds(&["-m", "venv", &text(&venv)]).await?;
    let python = Ctl::new(venv.join("bin/python"));
    python.succeeds("-m pip install --quiet --no-compile aetcd==1.0.0").await?;
    let [npm, node] = ["npm", "node"].map(|it| Ctl::new(it).in_directory(&ctx.directory));
    npm.succeeds("install --silent --ignore-scripts --prefix . etcd3@1.1.2").await?;
    let address = &cluster.members[0].address;
    let mut printers = [
        Printer::start("aetcd", &python, &["-c", PYTHON, address, KEY])?,
        Printer::start("etcd3", &node, &["-e", NODE, address, KEY])?,
    ];
    shards_move(&mut printers, &client).await?;
    Ok(Verdict::Passed)
}
