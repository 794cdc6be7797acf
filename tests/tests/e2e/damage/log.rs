//! A flipped bit in the last frame of `log.wal`, which holds an acknowledged write.

use anyhow::{Result, ensure};
use tests::case::{Scene, Verdict};
use tests::cluster::Plan;

use super::{KEY, VALUE, exits_saying, file, flip_value, serves_the_value};

pub async fn the_last_frame_is_corrected_or_refused(scene: Scene) -> Result<Verdict> {
    let mut cluster = Plan::new(scene.subject, 1, &scene.directory).start().await?;
    let member = &mut cluster.members[0];
    let path = file(member, "log.wal");
    member.client().put(KEY, VALUE).await?;
    member.kill();
    flip_value(&path)?;
    member.start().await?;
    serves_the_value(member).await?;
    ensure!(member.log().contains("corrected one flipped bit"), "{}", member.log());

    // Too long to be corrected.
    member.client().put("large", &format!("{VALUE}{}", "x".repeat(100_000))).await?;
    member.kill();
    flip_value(&path)?;
    member.spawn()?;
    exits_saying(member, &["log.wal is damaged", "member remove", "restore a backup"]).await?;
    Ok(Verdict::Passed)
}
