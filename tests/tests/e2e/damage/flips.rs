//! Flips a random bit in each file of a member, both while it runs and while it is stopped.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::everything;
use tests::cluster::{ClusterSpec, Flip, Member};

use super::{alarms, expect_exit_with};

type Keys = BTreeMap<String, String>;

async fn write(member: &Member, keys: &mut Keys, random: &mut StdRng) -> Result<()> {
    let client = member.client();
    for _ in 0..5 {
        // Each key is written once, so a put that timed out and arrives late changes nothing.
        let key = format!("key/{}", keys.len());
        let value = format!("{:x}", random.random::<u64>()).repeat(random.random_range(1..40));
        member.retry_until_ok(async || client.put(&key, &value).await).await?;
        keys.insert(key, value);
    }
    Ok(())
}

/// Checks that the member's first successful response contains exactly the acknowledged keys.
async fn check_keys(member: &Member, keys: &Keys) -> Result<()> {
    let client = member.client();
    let found = member.retry_until_ok(async || client.range(everything()).await).await?.kvs;
    let found = found.iter().map(|kv| (&kv.key[..], &kv.value[..]));
    ensure!(
        found.eq(keys.iter().map(|(key, value)| (key.as_bytes(), value.as_bytes()))),
        "wrong keys"
    );
    Ok(())
}

/// Starts the damaged member and returns the outcome of the flip.
async fn start(member: &mut Member, flip: &Flip) -> Result<&'static str> {
    if member.start().await.is_ok() {
        let is_detected = member.log().contains("is damaged");
        return Ok(if is_detected { "repaired" } else { "harmless" });
    }
    let name = flip.path.file_name().context("no file name")?.to_string_lossy();
    ensure!(name != "state.redb", "state.redb was not repaired from a peer");
    expect_exit_with(member, &[&format!("{name} is damaged"), "restore a backup"]).await?;
    flip.apply()?;
    member.start().await.context("with the bit restored")?;
    Ok("refused")
}

pub async fn random_bit_flips_are_never_served(ctx: TestContext) -> Result<Verdict> {
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("snapshot-count", 30);
    let mut cluster = plan.start().await?;
    let [damaged, healthy, _] = &mut cluster.members[..] else {
        unreachable!("the cluster has three members")
    };
    // Keep the compiled state machine in the data directory, so that it gets flipped too.
    damaged.terminate().await?;
    damaged.flags.push("--machine-cache-dir=".to_owned());
    damaged.start().await?;
    let (mut keys, mut counts) = (Keys::new(), BTreeMap::<String, u32>::new());
    for round in 0..2 * ctx.scale {
        // The reserve and the time of the last backup have no content.
        for path in damaged.files()?.into_iter().filter(|it| !it.ends_with("last-backup")) {
            let is_running = round % 2 == 0;
            write(healthy, &mut keys, &mut random).await?;
            check_keys(damaged, &keys).await?;
            if !is_running {
                damaged.kill();
            }
            let flip = Flip::choose(&path, &mut random)?.context("the file is empty")?;
            flip.apply()?;
            let outcome = async {
                write(healthy, &mut keys, &mut random).await?;
                if is_running && damaged.ended()?.is_none() {
                    check_keys(damaged, &keys).await?;
                }
                damaged.kill();
                let outcome = start(damaged, &flip).await?;
                check_keys(damaged, &keys).await?;
                anyhow::Ok(outcome)
            };
            let outcome =
                outcome.await.with_context(|| format!("{flip:?}, running: {is_running}"))?;
            let kind = path.extension().or(path.file_name()).unwrap_or_default().display();
            *counts.entry(format!("{kind} {outcome}")).or_default() += 1;
        }
    }
    ensure!(alarms(healthy).await?.is_empty(), "an alarm was raised");
    cluster.wait_equal().await?;
    ctx.note(format!("{counts:?}"));
    Ok(Verdict::Passed)
}
