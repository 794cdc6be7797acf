//! `instar --ephemeral`, as a test suite uses it.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::Program;
use tests::needs_instar;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// Returns the process, and a client for the URL that it prints.
async fn start(temporary: &Path) -> Result<(Child, Client)> {
    let mut command = Command::new(Program::Instar.binary()?);
    command.arg("--ephemeral").args(Program::Instar.cache_flag()).env("TMPDIR", temporary);
    let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
    let url = lines.next_line().await?.context("the server printed no URL")?;
    let client = Client::new(url.strip_prefix("http://").context("not a URL")?);
    ensure!(client.members().await?[0].client_ur_ls == [url], "another URL is advertised");
    Ok((child, client))
}

pub async fn servers_print_their_urls_and_keep_nothing(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let temporary = ctx.directory.join("temporary");
    std::fs::create_dir_all(temporary.join("another-program"))?;
    let left = || anyhow::Ok(std::fs::read_dir(&temporary)?.count() - 1);
    let (mut killed, first) = start(&temporary).await?;
    let (second_process, second) = start(&temporary).await?;
    first.put("key", "first").await?;
    ensure!(second.get("key").await?.count == 0 && left()? == 2);

    killed.kill().await?;
    let (third_process, third) = start(&temporary).await?;
    ensure!(third.get("key").await?.count == 0);
    ensure!(left()? == 2, "the killed server's directory remains, or a running one's is gone");
    second.put("key", "second").await?;
    for mut process in [second_process, third_process] {
        kill(Pid::from_raw(process.id().context("it has exited")?.try_into()?), Signal::SIGTERM)?;
        ensure!(process.wait().await?.success());
    }
    ensure!(left()? == 0, "a stopped server has left its directory");
    Ok(Verdict::Passed)
}
