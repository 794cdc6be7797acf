//! A cluster knows when it was last backed up.

use std::fs::File;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::wait::until;

use super::{plan, save};
use crate::metrics::metric;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

pub async fn cluster_reports_two_days_without_a_backup(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = plan(&ctx, 1, "original").start().await?;
    let member = &mut cluster.members[0];
    let (ctl, address) = (Ctl::instarctl()?.of(member), member.address.clone());
    let days = async || {
        anyhow::Ok(metric(&address, "instar_backup_age_seconds").await? as u64 / DAY.as_secs())
    };
    ensure!(days().await? == 0);
    member.terminate().await?;
    File::open(member.data_directory.join("member/last-backup"))?
        .set_modified(SystemTime::now() - 3 * DAY)?;
    member.start().await?;
    ensure!(days().await? == 3);
    ctl.doctor_says("no backup was saved, and nothing was archived, for 3 days").await?;
    save(&ctx, &cluster, "backup").await?;
    until("the backup counts", async || Ok(days().await? == 0)).await?;
    cluster.members[0].terminate().await?;
    cluster.members[0].start().await?;
    ensure!(days().await? == 0, "a restart has forgotten the backup");
    Ok(Verdict::Passed)
}
