//! `instarctl doctor`: its diagnoses and messages.

use std::net::TcpListener;

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, free_port};
use tests::ctl::Ctl;

/// For endpoints that do not respond.
const SHORT_TIMEOUT: &str = "--command-timeout=300ms";
const LONG_TIMEOUT: &str = "--command-timeout=10s";

async fn doctor(address: &str, timeout: &str) -> Result<String> {
    let ctl = Ctl::instarctl()?.at(address).in_directory(&std::env::temp_dir());
    Ok(ctl.run(&["doctor", timeout]).await?.stdout)
}

/// Covers a free port, a port held by another process, a healthy server (clock and disk), a member
/// that never started, and a stopped member.
pub async fn doctor_diagnoses_common_problems(ctx: TestContext) -> Result<Verdict> {
    let free = doctor(&format!("127.0.0.1:{}", free_port()), SHORT_TIMEOUT).await?;
    ensure!(free.contains("its port is free: start the server"), "{free}");
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let taken = doctor(&silent.local_addr()?.to_string(), SHORT_TIMEOUT).await?;
    let own = format!("(process {})", std::process::id());
    ensure!(taken.contains("the port is in use by") && taken.contains(&own), "{taken}");
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let address = cluster.members[0].address.clone();
    let serves = doctor(&address, LONG_TIMEOUT).await?;
    ensure!(serves.contains(&format!("{address}: its clock matches this host's")), "{serves}");
    let disk_space = format!("{address}: its disk has ");
    ensure!(serves.contains(&disk_space) || !ctx.is_instar(), "{serves}");
    let runs = format!(" runs Instar {}, commit ", env!("CARGO_PKG_VERSION"));
    ensure!(serves.contains(&runs) == ctx.is_instar(), "{serves}");
    let new_member = cluster.add(0, true).await?;
    let missing = doctor(&address, LONG_TIMEOUT).await?;
    ensure!(missing.contains("was never started"), "{missing}");
    let new_member = &mut cluster.members[new_member];
    new_member.start().await?;
    new_member.kill();
    let stopped = doctor(&address, LONG_TIMEOUT).await?;
    let expected = format!("{} is unreachable at {} (", new_member.name, new_member.peer_url());
    ensure!(stopped.contains(&expected), "{stopped}");
    Ok(Verdict::Passed)
}
