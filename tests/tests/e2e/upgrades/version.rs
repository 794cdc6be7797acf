//! The two versions of the programs, and members that change from one to the other.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use instar_storage::{Mark, OfflineState};
use proto::etcdserverpb as pb;
use tests::case::Scene;
use tests::cluster::{Cluster, Member, Plan, Program, instarctl};
use tokio::sync::OnceCell;

use crate::backups::fixture::{self, Populated};
use crate::backups::operator::{Ctl, text};

/// Names the directory with the released programs and components; `cargo xtask compat` sets it.
const RELEASED: &str = "INSTAR_RELEASED";
const CACHE_FLAG: &str = "--machine-cache-dir=";
/// Does on demand whatever a module must not.
pub const HOSTILE: &str = "hostile";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Released,
    /// This tree.
    Current,
}

/// The directory with the released programs, modules, and `kv-1.1.0.wasm`.
pub fn released() -> Result<PathBuf> {
    let directory = std::env::var_os(RELEASED).map(PathBuf::from);
    directory.with_context(|| format!("{RELEASED} is not set: run `cargo xtask compat`"))
}

/// Where released members keep compiled components. Each version discards the other's, so they share no directory.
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
        Ok(Ctl::of(&self.instarctl()?, member))
    }

    /// Makes a member this version from its next start on. One that keeps compiled components with its data goes on so.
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

    /// Members of this version that are not started yet.
    pub fn prepare(self, plan: &Plan) -> Result<Cluster> {
        let mut cluster = plan.prepare()?;
        cluster.members.iter_mut().try_for_each(|member| self.install(member))?;
        Ok(cluster)
    }

    /// Stops a member in order, and starts it as this version.
    pub async fn restart(self, member: &mut Member) -> Result<()> {
        self.install(member)?;
        let restarted = member.restart_with(&member.binary.clone()).await;
        restarted.with_context(|| format!("restart {} as {self:?}", member.name))
    }
}

/// No case tolerates a failed request, so a busy machine must not cause an election.
pub fn plan(scene: &Scene, members: usize, name: &str) -> Plan {
    let plan = Plan::new(Program::Instar, members, &scene.directory.join(name));
    plan.flag("bcrypt-cost", 4).flag("heartbeat-interval", 200).flag("election-timeout", 4000)
}

/// Starts a released cluster, and has the released `instarctl` fill it with the fixture and the hostile module.
pub async fn released_cluster(scene: &Scene, plan: &Plan) -> Result<(Cluster, Populated)> {
    static COMPILED: OnceCell<()> = OnceCell::const_new();
    // One member fills the caches of both versions first: many that compile at once exceed time limits on a busy machine.
    let compile = async || {
        let (mut alone, _) = start_released(&self::plan(scene, 1, "compiler")).await?;
        Version::Current.restart(&mut alone.members[0]).await
    };
    COMPILED.get_or_try_init(compile).await?;
    start_released(plan).await
}

async fn start_released(plan: &Plan) -> Result<(Cluster, Populated)> {
    let (mut cluster, components) = (Version::Released.prepare(plan)?, released()?);
    cluster.start_all().await?;
    let ctl = Version::Released.ctl(&cluster.members[0])?;
    ctl.activate_module(&components, HOSTILE, "/hostile/").await?;
    let populated =
        fixture::populate(&mut cluster, &Version::Released.instarctl()?, &components).await?;
    Ok((cluster, populated))
}

/// Whether the cluster has switched to this tree's formats.
pub async fn is_finalised(member: &Member) -> Result<bool> {
    let status = Version::Current.ctl(member)?.json(&["upgrade", "status"]).await?;
    status["finalised"].as_bool().with_context(|| format!("upgrade status printed {status}"))
}

/// Makes the member at this position the leader.
pub async fn make_leader(cluster: &Cluster, at: usize) -> Result<()> {
    let (leader, id) = (cluster.leader().await?, cluster.id(at, at).await?);
    cluster.client(leader).move_leader(id).await.context("transfer leadership")
}

/// Fails if a running member reports an alarm.
pub async fn must_be_healthy(cluster: &Cluster) -> Result<()> {
    for member in cluster.members.iter().filter(|member| member.is_started()) {
        let answer = member.client().maintenance.alarm(pb::AlarmRequest::default()).await;
        let alarms = answer.with_context(|| member.name.clone())?.into_inner().alarms;
        ensure!(alarms.is_empty(), "{} reports {alarms:?}", member.name);
    }
    Ok(())
}

/// Where the state on disk of a stopped member stands. It reads a copy, so this tree's code leaves no trace in the original.
pub async fn mark_on_disk(member: &Member) -> Result<Mark> {
    let copy = member.data_directory.with_extension("copy");
    copy_directory(&member.data_directory, &copy).await?;
    let mark = OfflineState::open(&copy, &[])?.view().mark().clone();
    fs::remove_dir_all(&copy)?;
    Ok(mark)
}

pub async fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    crate::restoring::run_well(Path::new("cp"), &["-R".to_owned(), text(from), text(to)]).await
}

/// Stops an idle cluster and compares the digests on disk. A digest is chained over all entries, so equal ones show that every
/// entry had the same result on every member, whichever version applied it there.
pub async fn must_end_equal(cluster: &mut Cluster) -> Result<()> {
    must_be_healthy(cluster).await?;
    // Followers learn the commit index late; a linearizable read waits for it.
    cluster.wait_equal().await?;
    let leader = cluster.leader().await?;
    cluster.members.swap(0, leader);
    let mut marks = Vec::new();
    for member in cluster.members.iter_mut().rev() {
        member.terminate().await?;
        let log = fs::read_to_string(&member.log_path)?;
        ensure!(!log.contains("state differs"), "{} found its state to differ", member.name);
        let mark = mark_on_disk(member).await?;
        marks.push((mark.revision, mark.digest, mark.applied_index()));
    }
    let is_equal = marks.iter().all(|mark| (mark.0, mark.1) == (marks[0].0, marks[0].1));
    ensure!(is_equal && marks[0].1 != 0, "revision, digest and index of the members: {marks:x?}");
    Ok(())
}
