//! A command that could do only a part of what was asked exits with 1.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Program};
use tests::ctl::Ctl;

use crate::tenants::enable_auth;

pub async fn doctor_fails_without_the_root_role(ctx: TestContext) -> Result<Verdict> {
    const PROBLEM: &str = "MEND  most checks need the root role";
    let cluster = ClusterSpec::new(Program::Instar, 1, &ctx.directory).start().await?;
    let root = enable_auth(&cluster.members[0]).await?;
    root.succeeds("user add bob:secret").await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts();
    for command in ["doctor", "doctor --production"] {
        let output = ctl.as_user("bob", "secret").run(command).await?;
        ensure!(output.code == Some(1) && output.stdout.contains(PROBLEM), "{output:?}");
    }
    let output = root.run("doctor").await?;
    ensure!(!output.stdout.contains(PROBLEM), "{output:?}");
    Ok(Verdict::Passed)
}

pub async fn cluster_flag_names_a_member_without_a_url(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(Program::Instar, 3, &ctx.directory).prepare()?;
    let [first, second, absent] = &mut cluster.members[..] else { unreachable!() };
    tokio::try_join!(first.start(), second.start())?;
    let ctl = Ctl::instarctl()?.of(first).with_long_timeouts();
    let commands = ["endpoint health", "endpoint status", "endpoint hashkv", "defrag"]
        .map(|command| format!("{command} --cluster"));
    for command in &commands {
        let output = ctl.fails(command, &format!("were left out: {}\n", absent.name)).await?;
        let printed = output.stdout + &output.stderr;
        ensure!(printed.contains(&first.address) && printed.contains(&second.address), "{printed}");
    }
    absent.start().await?;
    for command in &commands {
        ctl.succeeds(command).await?;
    }
    Ok(Verdict::Passed)
}
