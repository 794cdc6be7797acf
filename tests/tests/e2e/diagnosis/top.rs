//! `top` on a small terminal, and the names that it prints.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use tests::case::{TestContext, Verdict};
use tests::certificates::Authority;
use tests::cluster::{ClusterSpec, Program, READY_TIMEOUT, instarctl};
use tests::ctl::Ctl;
use tests::wait::eventually;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::terminal::Terminal;

pub async fn top_fits_the_terminal_outlives_its_endpoint_and_quits(
    ctx: TestContext,
) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(Program::Instar, 3, &ctx.directory).start().await?;
    let mut follower = Ctl::instarctl()?.at(&cluster.members[0].address).spawn("top --follow")?;
    let mut notes = BufReader::new(follower.stderr.take().context("stderr")?).lines();
    let mut next_note = async || anyhow::Ok(notes.next_line().await?.context("top has ended")?);
    ensure!(next_note().await?.starts_with("Following"));

    let mut terminal = Terminal::open("stty rows 24 cols 80", &ctx.directory).await?;
    let top = format!("{} top --by key --limit 50 --interval 100ms", instarctl()?.display());
    terminal.enter(&format!("{top} --endpoints {}", cluster.members[0].address)).await?;
    terminal.read_until(READY_TIMEOUT, |text, _| text.contains("3 of 3 members")).await?;
    cluster.client(1).put_concurrently(&"/long".repeat(30), 40, 1).await?;
    // Each screen starts with the count of members. The last one may be incomplete.
    let is_full = |text: &str| text.split(" of 3 members").any(|it| it.matches('\n').count() == 23);
    terminal.read_until(READY_TIMEOUT, |text, _| is_full(text)).await?;

    cluster.members[0].kill();
    terminal.read_until(READY_TIMEOUT, |text, _| text.contains("m0 is not included")).await?;
    terminal.type_in("q").await?;
    let (text, exit) = terminal.read_until(READY_TIMEOUT, |_, exit| exit.is_some()).await?;
    ensure!(exit == Some(0), "{text}");
    let rows = text.split(" of 3 members").map(|it| it.split("Reconnecting").next().unwrap_or(it));
    ensure!(rows.clone().all(|screen| screen.matches('\n').count() <= 23), "{text}");
    ensure!(rows.flat_map(str::lines).all(|line| line.chars().count() <= 80), "{text}");
    terminal.enter("stty -a").await?;
    let (modes, _) = terminal.read_until(READY_TIMEOUT, |_, exit| exit.is_some()).await?;
    ensure!(modes.split_whitespace().any(|mode| mode == "icanon"), "{modes}");

    ensure!(next_note().await?.starts_with("Reconnecting"));
    cluster.members[0].start().await?;
    ensure!(next_note().await?.starts_with("Following"));
    Ok(Verdict::Passed)
}

pub async fn client_is_limited_by_the_name_that_top_prints(ctx: TestContext) -> Result<Verdict> {
    let authority = Authority::new(&ctx.directory, "ca")?;
    let identity = authority.sign("batch", |_| {})?;
    let spec = |name| {
        let spec = ClusterSpec::new(Program::Instar, 1, &ctx.directory.join(name));
        spec.flag("client-limits", "127.0.0.1:rate=10,CN=batch:rate=10")
    };
    for (spec, flags, name) in [
        (spec("plain"), Vec::new(), "127.0.0.1"),
        (
            spec("tls").with_mutual_tls(&authority, &identity)?,
            authority.flags(&identity),
            "CN=batch",
        ),
    ] {
        let cluster = spec.start().await?;
        let (client, ctl) = (cluster.client(0), Ctl::instarctl()?.of(&cluster.members[0]));
        let ctl = ctl.flags(&flags);
        // Without a limit, a get of one key never waits in a queue.
        let waits = async || {
            try_join_all((0..20).map(|_| client.get("a"))).await?;
            let top = ctl.json("top --once -w json --sort queue").await?;
            let row = &top["rows"][0];
            let queue_time = Duration::from_secs_f64(row["queue_time"].as_f64().unwrap_or(0.0));
            ensure!(row["client"] == name && queue_time > Duration::from_millis(200), "{top}");
            Ok(())
        };
        eventually("the client waits for its rate limit", waits).await?;
    }
    Ok(Verdict::Passed)
}
