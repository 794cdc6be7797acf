//! `--auto-disarm`.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::needs_instar;
use tests::wait::until;

const QUOTA_BYTES: i64 = 4 << 20;

/// The second time, the member that has raised the alarm is down when there is room again.
pub async fn nospace_clears_once_there_is_room(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let spec = super::spec(&ctx, 3).flag("quota-backend-bytes", QUOTA_BYTES);
    let mut cluster = spec.flag("auto-disarm", true).start().await?;
    let value = "v".repeat(100_000);
    for is_raiser_down in [false, true] {
        let leader = cluster.leader().await?;
        let raiser = (leader + 1) % 3;
        let client = cluster.client(leader);
        for number in 0.. {
            if let Err(status) =
                cluster.client(raiser).put(&format!("large/{number}"), &value).await
            {
                ensure!(status.message().contains("space exceeded"), "{status}");
                break;
            }
        }
        // A delete alone frees nothing.
        let deleted = client.delete("large/", "large0").await?.header.unwrap_or_default().revision;
        ensure!(client.put("small", "").await.is_err(), "the alarm was cleared without room");
        if is_raiser_down {
            cluster.members[raiser].kill();
        }
        client.compact(deleted).await?;
        until("the alarm is cleared", async || Ok(client.alarms().await?.is_empty())).await?;
        client.put("small", "").await?;
        for member in cluster.members.iter().filter(|member| member.is_started()) {
            let is_small = async || Ok(member.client().status().await?.db_size < QUOTA_BYTES / 2);
            until("the member has defragmented", is_small).await?;
        }
    }
    Ok(Verdict::Passed)
}
