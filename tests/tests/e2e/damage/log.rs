//! A flipped bit in the last frame of `log.wal`, which holds an acknowledged write.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::ClusterSpec;

use super::{KEY, VALUE, check_value, expect_exit_with, file, flip_value};

pub async fn last_log_frame_is_corrected_or_rejected(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let member = &mut cluster.members[0];
    let path = file(member, "log.wal");
    member.client().put(KEY, VALUE).await?;
    member.kill();
    flip_value(&path)?;
    member.start().await?;
    check_value(member).await?;
    ensure!(member.log().contains("corrected one flipped bit"), "{}", member.log());

    // This frame is too long for single-bit correction.
    member.client().put("large", &format!("{VALUE}{}", "x".repeat(100_000))).await?;
    member.kill();
    flip_value(&path)?;
    member.spawn()?;
    expect_exit_with(member, &["log.wal is damaged", "member remove", "restore a backup"]).await?;
    Ok(Verdict::Passed)
}
