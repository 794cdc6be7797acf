//! Take-overs of clusters with a history, which real releases of etcd have written.
//!
//! A history is a list of operations, from a seed or fixed. The take-over then follows the manual,
//! and clients must see the same members and data at every step.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::within;
use tests::cluster::{Cluster, Member, free_port};
use tests::ctl::Ctl;
use tests::etcd::{Release, etcdutl_3_5};
use tests::wait::{eventually, until};

use self::Operation::{AddVoter, Promote, Replace, Restart, Restore, ToggleAuth, Update, Upgrade};
use super::access::Sessions;
use super::facts::{Facts, populate, wait_published};
use super::{
    doctor_prints, etcd, is_forwarded, put, replace_and_forward, replace_together, server,
    without_older_etcd,
};
use crate::raw::http;
use crate::restore::AS_ROOT;
use crate::watch::REQUEST_TIMEOUT;

const OPERATIONS: usize = 8;
const MEMBERS_MAX: usize = 5;
/// With the first, etcd writes `.snap` files all the time, and with the second none.
const SNAPSHOT_COUNTS: [u32; 2] = [10, 100_000];

#[derive(Clone, Copy, Debug)]
enum Operation {
    AddVoter,
    /// Adds a learner and promotes it, as kubeadm does.
    Promote,
    /// Removes a member, and promotes a new one.
    Replace,
    /// Gives a member another peer URL.
    Update,
    Restart,
    /// Changes to the next release, member by member.
    Upgrade,
    Restore,
    ToggleAuth,
}

/// The database of the first member has the others as learners, without client URLs, and one of them
/// with its former peer URL.
pub async fn promoted_learners_are_voters(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_older_etcd() {
        return Ok(skipped);
    }
    for snapshot_count in SNAPSHOT_COUNTS {
        let directory = ctx.directory.join(snapshot_count.to_string());
        let random = StdRng::seed_from_u64(ctx.seed);
        let mut aged =
            AgedCluster::start(Release::V3_5_15, snapshot_count, &directory, random).await?;
        aged.apply(&[Promote, Promote]).await?;
        aged.update(2).await?;
        aged.take_over().await.with_context(|| format!("--snapshot-count={snapshot_count}"))?;
    }
    Ok(Verdict::Passed)
}

/// Builds the servers that only the cases below need.
pub async fn oldest_etcd_release_builds(_: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_older_etcd() {
        return Ok(skipped);
    }
    let printed = Ctl::new(server(Release::V3_5_0)?).succeeds("--version").await?;
    ensure!(printed.starts_with("etcd Version: 3.5.0\n"), "{printed}");
    let printed = etcdutl(Release::V3_5)?.succeeds("version").await?;
    ensure!(printed.contains("3.5.15"), "{printed}");
    Ok(Verdict::Passed)
}

pub async fn random_history_since_3_5_0(ctx: TestContext) -> Result<Verdict> {
    random_histories(&ctx, Release::V3_5_0).await
}

pub async fn random_history_since_3_5_15(ctx: TestContext) -> Result<Verdict> {
    random_histories(&ctx, Release::V3_5_15).await
}

pub async fn random_history_since_the_newest_3_5(ctx: TestContext) -> Result<Verdict> {
    random_histories(&ctx, Release::V3_5).await
}

pub async fn random_history_since_3_6(ctx: TestContext) -> Result<Verdict> {
    random_histories(&ctx, Release::V3_6).await
}

/// Every kind of operation, and every release in turn.
pub async fn history_through_all_releases(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_older_etcd() {
        return Ok(skipped);
    }
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let snapshot_count = *SNAPSHOT_COUNTS.choose(&mut random).context("no count")?;
    let mut aged =
        AgedCluster::start(Release::V3_5_0, snapshot_count, &ctx.directory, random).await?;
    aged.apply(&[AddVoter, Restore, Upgrade, Promote, Update, ToggleAuth, Upgrade]).await?;
    aged.apply(&[Upgrade, Replace, Upgrade, Restart]).await?;
    aged.take_over().await?;
    Ok(Verdict::Passed)
}

async fn random_histories(ctx: &TestContext, first: Release) -> Result<Verdict> {
    if let Some(skipped) = without_older_etcd() {
        return Ok(skipped);
    }
    let kinds =
        [AddVoter, Promote, Promote, Replace, Update, Restart, Upgrade, Restore, ToggleAuth];
    for round in 0..ctx.scale {
        let mut random = StdRng::seed_from_u64(ctx.seed.wrapping_add(round) ^ first as u64);
        let mut operations = vec![Promote];
        operations.extend((1..OPERATIONS).filter_map(|_| kinds.choose(&mut random)));
        let snapshot_count = *SNAPSHOT_COUNTS.choose(&mut random).context("no count")?;
        ctx.note(format!("seed {}: --snapshot-count={snapshot_count}, {operations:?}", ctx.seed));
        let directory = ctx.directory.join(round.to_string());
        let mut aged = AgedCluster::start(first, snapshot_count, &directory, random).await?;
        aged.apply(&operations).await?;
        aged.cluster.members.shuffle(&mut aged.random);
        aged.take_over().await?;
    }
    Ok(Verdict::Passed)
}

fn etcdutl(release: Release) -> Result<Ctl> {
    if release < Release::V3_6 {
        etcdutl_3_5().map(Ctl::new).map_err(anyhow::Error::msg)
    } else {
        Ctl::etcdutl()
    }
}

/// A running etcd cluster of voters.
struct AgedCluster {
    cluster: Cluster,
    release: Release,
    random: StdRng,
    directory: PathBuf,
    /// Set while authentication is on.
    sessions: Option<Sessions>,
    has_root: bool,
}

impl AgedCluster {
    async fn start(
        release: Release,
        snapshot_count: u32,
        directory: &Path,
        random: StdRng,
    ) -> Result<Self> {
        // With the check, etcd rejects changes during its first seconds.
        let spec = etcd(release, 1, directory)?.flag("strict-reconfig-check", false);
        let mut cluster = spec.flag("snapshot-count", snapshot_count).prepare()?;
        use_release(&mut cluster.members[0], release)?;
        cluster.start_all().await?;
        populate(&cluster.client(0)).await?;
        let directory = directory.to_owned();
        let mut aged =
            Self { cluster, release, random, directory, sessions: None, has_root: false };
        aged.settle().await?;
        Ok(aged)
    }

    async fn apply(&mut self, operations: &[Operation]) -> Result<()> {
        for operation in operations {
            let context = format!("{operation:?} on {:?}", self.release);
            Box::pin(self.apply_one(*operation)).await.context(context)?;
            self.settle().await?;
        }
        Ok(())
    }

    async fn apply_one(&mut self, operation: Operation) -> Result<()> {
        let size = self.cluster.members.len();
        let at = self.random.random_range(0..size);
        match operation {
            AddVoter if size < MEMBERS_MAX => self.grow(false).await,
            Promote if size < MEMBERS_MAX => self.grow(true).await,
            // The member that responds must stay in a cluster with a quorum.
            Replace if size < 3 => self.grow(true).await,
            AddVoter | Promote | Replace => {
                let through = (at + 1) % size;
                self.cluster.remove(through, self.cluster.id(through, at).await?).await?;
                drop(self.cluster.members.remove(at));
                self.grow(true).await
            }
            Update => self.update(at).await,
            Restart => self.restart(at).await,
            Upgrade => self.upgrade().await,
            Restore => self.restore().await,
            ToggleAuth => self.toggle_auth().await,
        }
    }

    /// Writes a few entries, and waits until all members know each other and the cluster's version.
    async fn settle(&mut self) -> Result<()> {
        if self.sessions.is_some() {
            self.sessions = Some(Sessions::start(&mut self.cluster));
        }
        for number in 0..self.random.random_range(1..20) {
            put(&self.cluster.members[0], &format!("history/{number}"), "written").await?;
        }
        wait_published(&self.cluster).await?;
        let version = format!("\"3.{}.0\"", self.release.minor());
        let mut fields = vec![format!("\"etcdcluster\":{version}")];
        fields.extend((self.release >= Release::V3_6).then(|| format!("\"storage\":{version}")));
        for member in &self.cluster.members {
            let has_version = async || {
                let body = http(&member.address, "GET", "/version").await?.body;
                Ok(fields.iter().all(|field| body.contains(field)))
            };
            until(&format!("{} reports {fields:?}", member.name), has_version).await?;
        }
        Ok(())
    }

    async fn grow(&mut self, as_learner: bool) -> Result<()> {
        let at = self.cluster.grow(0, as_learner).await?;
        // If this release learns from a snapshot that authentication is on, it rejects every token
        // until it restarts (etcd issue 13134).
        if self.release == Release::V3_5_0 && self.sessions.is_some() {
            self.cluster.members[at].terminate().await?;
            self.cluster.members[at].start().await?;
        }
        if !as_learner {
            return Ok(());
        }
        let (id, voters) = (self.cluster.id(0, at).await?, &self.cluster.members[..at]);
        // With authentication on, many releases promote only on the leader.
        let promote = async || {
            for client in voters.iter().map(Member::client) {
                let promoted = within(REQUEST_TIMEOUT, client.member_promote(id)).await;
                let members = within(REQUEST_TIMEOUT, client.members()).await?;
                if promoted.is_ok() || members.iter().any(|it| it.id == id && !it.is_learner) {
                    return Ok(());
                }
            }
            bail!("no member promotes it")
        };
        eventually("the learner is promoted", promote).await
    }

    async fn update(&mut self, at: usize) -> Result<()> {
        let id = self.cluster.id(at, at).await?;
        let member = &mut self.cluster.members[at];
        let (old, new) = (member.peer_url(), format!("http://127.0.0.1:{}", free_port()));
        let client = member.client();
        member.retry_until_ok(async || client.member_update(id, vec![new.clone()]).await).await?;
        let members = member.retry_until_ok(async || client.members().await).await?;
        member.flags.iter_mut().for_each(|flag| *flag = flag.replace(&old, &new));
        member.set_initial_cluster(&members);
        self.restart(at).await
    }

    async fn restart(&mut self, at: usize) -> Result<()> {
        let member = &mut self.cluster.members[at];
        member.terminate().await?;
        use_release(member, self.release)?;
        member.start().await?;
        is_forwarded(member).await.map(drop)
    }

    async fn restart_all(&mut self) -> Result<()> {
        let mut order: Vec<usize> = (0..self.cluster.members.len()).collect();
        order.shuffle(&mut self.random);
        for at in order {
            self.restart(at).await?;
        }
        Ok(())
    }

    async fn upgrade(&mut self) -> Result<()> {
        let Some(next) = self.release.next() else { return Ok(()) };
        // Only this repairs all rows of 3.5.15. etcd 3.6 itself would use the old peer URLs.
        if next == Release::V3_6 {
            self.restart_all().await?;
        }
        self.release = next;
        self.restart_all().await
    }

    /// Starts a new cluster from a snapshot, with the same names and URLs.
    async fn restore(&mut self) -> Result<()> {
        let backup = self.directory.join("backup.db");
        let ctl = Ctl::instarctl()?.of(&self.cluster.members[0]);
        let ctl = if self.sessions.is_some() { ctl.flags(AS_ROOT) } else { ctl };
        ctl.save(&backup).await?;
        let urls = self.cluster.members.iter().map(|it| format!("{}={}", it.name, it.peer_url()));
        let initial_cluster = format!("--initial-cluster={}", urls.collect::<Vec<_>>().join(","));
        for member in &mut self.cluster.members {
            member.kill();
            std::fs::remove_dir_all(&member.data_directory)?;
            member.flags.retain(|flag| !flag.starts_with("--initial-cluster"));
            member.flags.push(initial_cluster.clone());
        }
        etcdutl(self.release)?.restore(&self.cluster, &backup, &[]).await?;
        self.cluster.start_all().await
    }

    async fn toggle_auth(&mut self) -> Result<()> {
        let is_enabled = self.sessions.take().is_some();
        let ctl = Ctl::instarctl()?.of(&self.cluster.members[0]);
        if is_enabled {
            ctl.flags(AS_ROOT).succeeds("auth disable").await?;
            // etcd rejects a token while authentication is off.
            self.cluster.members.iter_mut().for_each(|member| member.target = None);
        } else if std::mem::replace(&mut self.has_root, true) {
            ctl.succeeds("auth enable").await?;
            self.sessions = Some(Sessions::start(&mut self.cluster));
        } else {
            self.sessions = Some(Sessions::enable(&mut self.cluster).await?);
        }
        Ok(())
    }

    /// Follows the manual, in the order of the members.
    async fn take_over(mut self) -> Result<()> {
        self.settle().await?;
        let members = &mut self.cluster.members;
        let before = Facts::of(&mut members[0]).await?;
        let (voters, singly) = (members.len(), (members.len() - 1) / 2);
        let mut flags = vec![format!("--data-dir={}", members[0].data_directory.display())];
        flags.extend(self.sessions.is_some().then(|| AS_ROOT.to_owned()));
        let counted = format!("name {voters} voters");
        let printed = doctor_prints(&members[0], &flags, &[&counted]).await?;
        ensure!(!printed.contains("MEND  take-over"), "{printed}");

        for member in &mut members[..singly] {
            replace_and_forward(member).await?;
        }
        before.must_be_on(&mut members[singly]).await?;
        let printed = doctor_prints(&members[singly], &flags[1..], &["next, stop all"]).await?;
        ensure!(!printed.contains("MEND  take-over"), "{printed}");
        replace_together(&mut self.cluster).await?;
        before.must_be_in(&mut self.cluster).await?;
        put(&self.cluster.members[0], "after", "the take-over").await?;
        self.cluster.wait_equal().await.map(drop)
    }
}

/// Also makes the leader keep few entries if it can, so that new members start from its snapshot.
pub fn use_release(member: &mut Member, release: Release) -> Result<()> {
    member.binary = server(release)?;
    member.flags.retain(|flag| !flag.contains("snapshot-catchup-entries"));
    member.flags.extend(match release {
        Release::V3_4 | Release::V3_5_0 => None,
        Release::V3_5_15 | Release::V3_5 => {
            Some("--experimental-snapshot-catchup-entries=5".into())
        }
        Release::V3_6 | Release::V3_7 => Some("--snapshot-catchup-entries=5".into()),
    });
    Ok(())
}
