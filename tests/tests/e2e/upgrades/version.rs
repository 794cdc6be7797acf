//! The released and current binaries, and helpers that switch members between them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use instar_storage::{AppliedState, OfflineState, View};
use serde_json::Value;
use tests::case::TestContext;
use tests::cluster::{Cluster, ClusterSpec, Member, Program, instarctl};
use tests::ctl::{Ctl, text};
use tests::wait::Wait;
use tokio::sync::OnceCell;

use crate::backups::fixture::{self, Populated};
use crate::releases::list::Release;

/// The environment variable that names the directory of the released binaries and components.
/// `cargo xtask compat` sets it.
pub const RELEASED: &str = "INSTAR_RELEASED";
const CACHE_FLAG: &str = "--machine-cache-dir=";
/// Each member compiles a state machine and the modules, which takes minutes on a busy host.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(300);
const STATUS_INTERVAL: Duration = Duration::from_millis(250);
/// How often `must_end_equal` tries to stop all members at one index.
const STOP_ATTEMPTS: usize = 3;
/// Keeps a restored cluster as its backup has it.
pub const HOLD: &str = "--auto-finalise-delay=never";
/// The test module that misbehaves on demand.
pub const HOSTILE: &str = "hostile";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Released,
    /// The working tree.
    Current,
}

/// The directory with the released binaries, modules and `kv-1.1.0.wasm`.
pub fn released() -> Result<PathBuf> {
    let directory = std::env::var_os(RELEASED).map(PathBuf::from);
    directory.with_context(|| format!("{RELEASED} is not set: run `cargo xtask compat`"))
}

/// The release under test. Its directory is named after its commit.
pub fn release() -> Result<Release> {
    let directory = released()?;
    let found = Release::all()?.into_iter().find(|release| directory.ends_with(&release.commit));
    found.with_context(|| format!("{} is not a release's directory", directory.display()))
}

/// The compiled-component cache of released members. The versions need separate caches, because
/// each discards the other's entries.
pub fn released_cache() -> Result<PathBuf> {
    Ok(released()?.join("machine-cache"))
}

impl Version {
    pub fn instarctl(self) -> Result<PathBuf> {
        match self {
            Self::Released => Ok(released()?.join("instarctl")),
            Self::Current => instarctl(),
        }
    }

    pub fn ctl(self, member: &Member) -> Result<Ctl> {
        Ok(Ctl::new(self.instarctl()?).of(member))
    }

    /// Selects this version for the member's next start. A member that caches compiled components
    /// in its data directory keeps doing so.
    pub fn install(self, member: &mut Member) -> Result<()> {
        let cache = format!("{CACHE_FLAG}{}", released_cache()?.display());
        member.flags.retain(|flag| *flag != cache);
        if self == Self::Released && !member.flags.iter().any(|flag| flag == CACHE_FLAG) {
            member.flags.push(cache);
        }
        member.binary = match self {
            Self::Released => released()?.join("instar"),
            Self::Current => Program::Instar.binary()?,
        };
        Ok(())
    }

    /// Prepares members of this version without starting them.
    pub fn prepare(self, plan: &ClusterSpec) -> Result<Cluster> {
        let mut cluster = plan.prepare()?;
        cluster.members.iter_mut().try_for_each(|member| self.install(member))?;
        Ok(cluster)
    }

    /// Stops a member gracefully, and restarts it with this version.
    pub async fn restart(self, member: &mut Member) -> Result<()> {
        self.install(member)?;
        let restarted = member.restart_with(&member.binary.clone()).await;
        restarted.with_context(|| format!("restart {} as {self:?}", member.name))
    }
}

/// Uses long timeouts: no case tolerates a failed request, so a busy host must not cause an
/// election.
pub fn plan(ctx: &TestContext, members: usize, name: &str) -> ClusterSpec {
    let plan = ClusterSpec::new(Program::Instar, members, &ctx.directory.join(name));
    plan.flag("bcrypt-cost", 4).flag("heartbeat-interval", 200).flag("election-timeout", 4000)
}

/// Starts a released cluster, and loads the fixture and the hostile module with the released
/// `instarctl`.
pub async fn released_cluster(
    ctx: &TestContext,
    plan: &ClusterSpec,
) -> Result<(Cluster, Populated)> {
    static COMPILED: OnceCell<()> = OnceCell::const_new();
    // Fill the caches of both versions with one member first. Many members compiling at once would
    // time out on a busy host.
    let compile = async || {
        let (mut alone, _) = start_released(&self::plan(ctx, 1, "compiler")).await?;
        Version::Current.restart(&mut alone.members[0]).await
    };
    COMPILED.get_or_try_init(compile).await?;
    start_released(plan).await
}

pub async fn start_released(plan: &ClusterSpec) -> Result<(Cluster, Populated)> {
    let (mut cluster, components) = (Version::Released.prepare(plan)?, released()?);
    cluster.start_all().await?;
    let ctl = Version::Released.ctl(&cluster.members[0])?;
    ctl.activate_module(&components, HOSTILE, "/hostile/").await?;
    let populated =
        fixture::populate(&mut cluster, &Version::Released.instarctl()?, &components).await?;
    Ok((cluster, populated))
}

/// Whether the cluster has switched to the current version's formats.
pub async fn is_finalised(member: &Member) -> Result<bool> {
    let status = status(member).await?;
    status["finalised"].as_bool().with_context(|| format!("upgrade status printed {status}"))
}

/// The output of `upgrade status`.
pub async fn status(member: &Member) -> Result<Value> {
    Version::Current.ctl(member)?.with_long_timeouts().json("upgrade status -w json").await
}

/// Waits until the upgrade waits for this, or with `""` until it is complete. Returns the status.
pub async fn wait_until_it_waits_for(member: &Member, reason: &str) -> Result<Value> {
    let wait = Wait::new(&format!("the upgrade waits for {reason:?}")).at_most(UPGRADE_TIMEOUT);
    let has_reason = async || {
        let status = status(member).await?;
        ensure!(status["waits_for"] == reason, "{status}");
        Ok(status)
    };
    wait.every(STATUS_INTERVAL).eventually(has_reason).await
}

pub async fn wait_until_complete(member: &Member) -> Result<Value> {
    let status = wait_until_it_waits_for(member, "").await?;
    ensure!(status["complete"] == true, "{status}");
    Ok(status)
}

/// Like [`plan`], for members of the current version that hold the upgrade.
pub fn held(ctx: &TestContext, members: usize, name: &str) -> Result<Cluster> {
    let mut cluster = plan(ctx, members, name).prepare()?;
    cluster.members.iter_mut().for_each(|member| member.flags.push(HOLD.to_owned()));
    Ok(cluster)
}

/// Transfers leadership to member `at`.
pub async fn make_leader(cluster: &Cluster, at: usize) -> Result<()> {
    let (leader, id) = (cluster.leader().await?, cluster.id(at, at).await?);
    cluster.client(leader).move_leader(id).await.context("transfer leadership")
}

/// Fails if a running member reports an alarm.
pub async fn must_be_healthy(cluster: &Cluster) -> Result<()> {
    for member in cluster.members.iter().filter(|member| member.is_started()) {
        let alarms = member.client().alarms().await.with_context(|| member.name.clone())?;
        ensure!(alarms.is_empty(), "{} reports {alarms:?}", member.name);
    }
    Ok(())
}

/// Reads the state of a stopped member from disk. It opens a copy, so that the current code cannot
/// modify the original.
pub async fn read_on_disk<T>(member: &Member, read: impl FnOnce(&View) -> T) -> Result<T> {
    let copy = member.data_directory.with_extension("copy");
    copy_directory(&member.data_directory, &copy).await?;
    let found = read(&OfflineState::open(&copy, &[])?.view());
    fs::remove_dir_all(&copy)?;
    Ok(found)
}

pub async fn applied_state_on_disk(member: &Member) -> Result<AppliedState> {
    read_on_disk(member, |view| view.applied_state().clone()).await
}

pub async fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    Ctl::new("cp").succeeds(&["-R", &text(from), &text(to)]).await.map(drop)
}

/// Stops an idle cluster and compares the digests on disk. The digest is chained over all entries,
/// so equal digests show that every entry had the same result on every member, whichever version
/// applied it.
pub async fn must_end_equal(cluster: &mut Cluster) -> Result<()> {
    must_be_healthy(cluster).await?;
    for _ in 0..STOP_ATTEMPTS {
        let ends = stop_all(cluster).await?;
        let [first, others @ ..] = &ends[..] else { bail!("the cluster has no member") };
        ensure!(!others.is_empty() && first.digest != 0, "there are no digests to compare");
        if others.iter().all(|other| other.applied_index() == first.applied_index()) {
            let digests = Vec::from_iter(ends.iter().map(|end| (end.revision, end.digest)));
            let are_equal = digests.iter().all(|digest| *digest == digests[0]);
            ensure!(are_equal, "revision and digest of the members: {digests:x?}");
            return Ok(());
        }
        // A new member may still propose that it has compiled a component, after the first has
        // stopped. Digests at different indices say nothing about each other.
        cluster.start_all().await?;
    }
    bail!("the members never stopped at the same index, so their digests were not compared")
}

/// Stops the leader last, and returns what each member has applied.
async fn stop_all(cluster: &mut Cluster) -> Result<Vec<AppliedState>> {
    // Followers learn the commit index late; a linearizable read waits for it.
    cluster.wait_equal().await?;
    let leader = cluster.leader().await?;
    cluster.members.swap(0, leader);
    let mut applied_states = Vec::new();
    for member in cluster.members.iter_mut().rev() {
        member.terminate().await?;
        let log = fs::read_to_string(&member.log_path)?;
        ensure!(!log.contains("state differs"), "{} reported a diverged state", member.name);
        applied_states.push(applied_state_on_disk(member).await?);
    }
    Ok(applied_states)
}
