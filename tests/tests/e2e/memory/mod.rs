//! A member that uses half of its memory limit at rest survives every request.
//!
//! The slow cases run each read (`reads`) and each write (`writes`) on stores of four shapes. With
//! `INSTAR_SHOW_MEMORY=1` they print the member's peak for each.

mod contention;
mod large_values;
mod limit;
mod reads;
mod store;
mod writes;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::ClusterSpec;
use tests::ctl::Ctl;
use tests::needs_instar;

pub use self::contention::{
    go_client_resumes_an_aborted_watch, lists_puts_and_stalled_watchers_fit_together,
    watcher_ends_as_compacted_if_an_unread_list_holds_the_memory,
};
use self::store::{LEASE, Shape, Store};
use self::writes::Write;
use crate::backups::components;
use crate::upgrades::version::copy_directory;

const MANY_KEYS: Shape = Shape { keys: 500_000, key_bytes: 24, value_bytes: 32, leases: 1 };
const LARGE_VALUES: Shape = Shape { keys: 400, key_bytes: 24, value_bytes: 1_000_000, leases: 1 };

/// The commands that `writes` runs.
const WRITING: [&str; 6] = ["compaction", "del", "import", "member", "module", "watch"];
/// The commands whose requests do not grow with the store, or are those of a command that is tried.
const SMALL: [&str; 27] = [
    "alarm",
    "archive",
    "auth",
    "check",
    "completion",
    "console",
    "doctor",
    "downgrade",
    "elect",
    "hashkv",
    "help",
    "init",
    "limits",
    "lock",
    "make-mirror",
    "migrate",
    "move-leader",
    "options",
    "promote",
    "provision",
    "put",
    "rehearse",
    "role",
    "tenant",
    "upgrade",
    "user",
    "version",
];

pub async fn every_command_is_tried_or_small(_: TestContext) -> Result<Verdict> {
    let page = include_str!("../../../../docs/instarctl.md");
    let tried = reads::COMMANDS.iter().filter_map(|(command, _)| command.split(' ').next());
    let known = Vec::from_iter(tried.chain(WRITING).chain(SMALL).chain(["txn"]));
    let commands = Vec::from_iter(page.lines().filter_map(|line| line.strip_prefix("### ")));
    ensure!(commands.len() > 30, "the page lists only {commands:?}");
    for command in commands {
        ensure!(known.contains(&command), "add `{command}` to the cases of this module");
    }
    Ok(Verdict::Passed)
}

/// Nobody has sent a large request, and it cannot be refused.
pub async fn large_lease_expires_within_the_limit(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd needs more memory");
    let mut store = Store::empty(&ctx, Shape { keys: 250_000, ..MANY_KEYS }).await?;
    let client = store.client();
    client.grant(LEASE, 5).await?;
    let renew = async {
        while client.keep_alive(LEASE).await.is_ok() {
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        }
    };
    tokio::select! {
        filled = store.fill() => filled?,
        () = renew => anyhow::bail!("the lease could not be renewed"),
    }
    writes::delete_beside_watchers(&store, async |store| store.wait_for_keys(0).await).await?;
    store.restart(async |_| Ok(())).await?;
    ensure!(
        store.count().await? == (0, store.filled_at + 2),
        "the keys did not end in one revision"
    );
    Ok(Verdict::Passed)
}

pub async fn large_values_are_served_or_refused_within_the_limit(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx, "etcd needs more memory");
    let store = Store::filled(&ctx, Shape { keys: 250, ..LARGE_VALUES }).await?;
    store.ctl()?.fails("get /large/ --prefix", "the response would exceed 64 MiB").await?;
    store.ctl()?.fails("del /large/ --prefix --prev-kv", "nothing was changed").await?;
    reads::run_lists_at_once(&store, 30).await?;
    let delete =
        async |store: &Store| store.ctl()?.succeeds("del /large/ --prefix").await.map(drop);
    writes::delete_beside_watchers(&store, delete).await?;
    store.ctl()?.doctor_says("of its 268 MB of memory").await?;
    Ok(Verdict::Passed)
}

/// The revision is in memory for the first shape, and too large for that for the second.
pub async fn watchers_that_wait_for_memory_get_each_event_once(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx, "etcd needs more memory");
    let mut store = Store::empty(&ctx, MANY_KEYS).await?;
    for (keys, key_bytes, value_bytes) in [(60, 24, 100_000), (3_000, 1_000, 32)] {
        store.shape = Shape { keys, key_bytes, value_bytes, leases: 0 };
        store.fill().await?;
        writes::delete_beside_many_watchers(&store).await?;
    }
    Ok(Verdict::Passed)
}

pub async fn many_keys_fit_every_request(ctx: TestContext) -> Result<Verdict> {
    run_everything(&ctx, MANY_KEYS).await
}

pub async fn many_leases_fit_every_request(ctx: TestContext) -> Result<Verdict> {
    run_everything(&ctx, Shape { keys: 400_000, leases: 20_000, ..MANY_KEYS }).await
}

pub async fn long_keys_fit_every_request(ctx: TestContext) -> Result<Verdict> {
    run_everything(&ctx, Shape { keys: 15_000, key_bytes: 2_000, ..MANY_KEYS }).await
}

pub async fn large_values_fit_every_request(ctx: TestContext) -> Result<Verdict> {
    run_everything(&ctx, LARGE_VALUES).await
}

/// Each write begins with a copy of the filled store.
async fn run_everything(ctx: &TestContext, shape: Shape) -> Result<Verdict> {
    needs_instar!(ctx, "etcd needs more memory");
    let mut store = Store::filled(ctx, shape).await?;
    let filled = ctx.directory.join("filled");
    store.restart(async |data| copy_directory(data, &filled).await).await?;
    std::fs::copy(components(ctx)?.join("kv-1.1.0.wasm"), ctx.directory.join("machine.wasm"))?;
    reads::run_lists_at_once(&store, 30).await?;
    reads::run_transactions(&store).await?;
    reads::run_gateway(&store).await?;
    reads::run_commands(&store).await?;
    for write in Write::ALL {
        let put_back = async |data: &std::path::Path| {
            std::fs::remove_dir_all(data)?;
            copy_directory(&filled, data).await
        };
        store.restart(put_back).await?;
        let result = write.run(&mut store).await;
        store.check(&format!("{write:?}"))?;
        result.with_context(|| format!("{write:?}"))?;
    }
    Ok(Verdict::Passed)
}

/// The members that lead have no limit, and have not heard from the small one since they started.
pub async fn reaction_must_fit_a_small_member_that_is_down(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd has no modules");
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).prepare()?;
    cluster.members[2].set_flag("memory-limit-bytes", &(64 << 20).to_string());
    cluster.start_all().await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts();
    let ctl = ctl.in_directory(&ctx.directory);
    let shape = Shape { keys: 8_000, key_bytes: 300, value_bytes: 1, leases: 0 };
    shape.put_all(&cluster.client(0)).await?;
    ctl.succeeds(writes::publishing_audit(&ctx.directory)?).await?;
    cluster.members.iter_mut().for_each(|member| member.kill());
    cluster.members[1].spawn()?;
    cluster.members[0].start().await?;
    ctl.fails("del /large/ --prefix", "which has 64 MiB of memory").await?;
    ensure!(ctl.succeeds("module logs audit").await?.contains("64 MiB of memory"));
    ensure!(ctl.succeeds("del /large/ --prefix --paged").await?.trim() == "8000");
    Ok(Verdict::Passed)
}
