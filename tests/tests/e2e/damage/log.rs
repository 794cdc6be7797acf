//! Flipped bits in the last frame of `log.wal`, which holds an acknowledged write.

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::ClusterSpec;

use super::{KEY, VALUE, check_value, expect_exit_with, file, flip, flip_value, value_offsets};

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

    // One flipped bit is corrected in a frame of any length, but two are not.
    let large = format!("{VALUE}{}", "x".repeat(100_000));
    member.client().put("large", &large).await?;
    member.kill();
    flip_value(&path)?;
    member.start().await?;
    check_value(member).await?;
    ensure!(
        member.client().get("large").await?.kvs[0].value == large.as_bytes(),
        "the value is damaged"
    );

    member.client().put("large", &large).await?;
    member.kill();
    let last = *value_offsets(&path)?.last().context("the log does not contain the value")?;
    flip(&path, last, 0)?;
    flip(&path, last + 1, 0)?;
    member.spawn()?;
    expect_exit_with(member, &["log.wal is damaged", "member remove", "restore a backup"]).await?;
    Ok(Verdict::Passed)
}
