//! Has a released binary write its folder in `tests/releases`: `cargo xtask compat --record`.

use std::fs;

use anyhow::{Result, ensure};
use instar_config::ARCHITECTURE;
use serde_json::json;
use tests::case::{TestContext, Verdict};

use super::list::{ARCHIVE, BACKUP, DATA, EXPECTED};
use super::{LARGE, LARGE_VALUES, contents};
use crate::state_file;
use crate::upgrades::load::Load;
use crate::upgrades::version::Version::Released;
use crate::upgrades::version::{applied_state_on_disk, plan, release, start_released};

pub async fn release_writes_its_data(ctx: TestContext) -> Result<Verdict> {
    let (mut cluster, populated) = start_released(&plan(&ctx, 1, "cluster")).await?;
    state_file::put_large(&cluster.client(0), LARGE, LARGE_VALUES, state_file::repeated).await?;
    // This copy of the state file replaces the later one, as if the power had failed before the
    // member persisted its state again. The load's entries are then only in the log.
    let state = cluster.members[0].data_directory.join("member/state.redb");
    let earlier = ctx.directory.join("earlier.redb");
    cluster.members[0].terminate().await?;
    fs::copy(&state, &earlier)?;
    cluster.start_all().await?;
    let (mut load, client) = (Load::start(&cluster).await?, cluster.client(0));
    load.progress(1).await?;
    load.stop(&client).await?;

    let member = &mut cluster.members[0];
    let (keys, components) = (contents::keys(&client).await?, contents::components(&client).await?);
    Released.ctl(member)?.save(&ctx.directory.join(BACKUP)).await?;
    member.terminate().await?;
    let last = applied_state_on_disk(member).await?;
    fs::copy(&earlier, &state)?;
    let unapplied = last.applied_index() - applied_state_on_disk(member).await?.applied_index();
    ensure!(unapplied > 100, "only {unapplied} entries are left to apply");
    let expected = json!({
        "architecture": ARCHITECTURE,
        "unapplied_entries": unapplied,
        "digest": format!("{:032x}", last.digest),
        "fencing_token": populated.token,
        "keys": keys,
        "components": components,
    });

    let release = release()?;
    fs::rename(&member.data_directory, ctx.directory.join(DATA))?;
    release.pack(ARCHIVE, &ctx.directory, &[DATA, BACKUP]).await?;
    fs::write(release.folder().join(EXPECTED), format!("{expected:#}\n"))?;
    ctx.note(format!("wrote {}", release.folder().display()));
    Ok(Verdict::Passed)
}
