//! Compares each watcher's last result with a get, after random writes and disturbances.

use std::time::Duration;

use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, Fault};
use tests::ctl::{Ctl, ROOT};
use tests::needs_instar;
use tests::wait::{Wait, eventually, until};

use super::watcher::Watcher;
use super::{PROBE_FLAGS, deploy, script};
use crate::membership::{got_snapshot, wait_until_purged, with_short_log};

const MEMBERS: usize = 3;
const WATCHERS: usize = 24;
/// Few names, so that most writes affect some query.
const NAMES: u32 = 8;
const WRITES: usize = 60;
/// Writers, and the puts of each, that are more than a member's log keeps.
const MISSED: (usize, usize) = (32, 200);

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    LeaderChange,
    Restart,
    Snapshot,
    Upgrade,
    Permissions,
}

/// A script that reads keys and private rows. `prefix` is granted to the probe.
pub fn random_reads(random: &mut StdRng, prefix: &str) -> Value {
    let read = |_| {
        let (first, limit) = (random.random_range(0..NAMES), random.random_range(1..4));
        let last = first + random.random_range(1..3);
        let (key, end) = (format!("{prefix}{first}"), format!("{prefix}{last}"));
        match random.random_range(0..4) {
            0 => json!({"op": "get", "key": key}),
            1 => json!({"op": "range", "start": key, "end": end, "limit": limit}),
            2 => json!({"op": "row_get", "key": key}),
            _ => json!({"op": "row_scan", "start": key, "limit": limit}),
        }
    };
    (0..2).map(read).collect()
}

/// The key and the value of a put: an ordinary one, or a call that deletes or changes private rows.
pub fn random_write(random: &mut StdRng, prefix: &str) -> (String, String) {
    let key = format!("{prefix}{}", random.random_range(0..NAMES));
    let value = random.random_range(0..3).to_string();
    let step = match random.random_range(0..4) {
        0 => return (key, value),
        1 => json!({"op": "delete", "key": key}),
        2 => json!({"op": "row_put", "key": key, "value": value}),
        _ => json!({"op": "row_delete", "key": key}),
    };
    ("/rpc/probe/run".to_owned(), json!([step]).to_string())
}

struct Run<'a> {
    ctx: &'a TestContext,
    cluster: Cluster,
    root: Ctl,
    random: StdRng,
    watchers: Vec<Watcher>,
    upgrades: u8,
    has_extra_role: bool,
}

impl Run<'_> {
    async fn client(&self, at: usize) -> Result<Client> {
        let client = self.cluster.client(at).without_token();
        eventually("a login", async || Ok(client.as_user("app", ROOT.1).await?)).await
    }

    /// Writes through one member. A write may fail during a fault.
    async fn write(&mut self, at: usize) -> Result<()> {
        let client = self.client(at).await?;
        for _ in 0..WRITES {
            let (key, value) = random_write(&mut self.random, "/p/");
            eventually("a write", async || Ok(client.put(&key, &value).await?)).await?;
        }
        Ok(())
    }

    /// Resumes the watchers whose stream has closed, on any member, as a client does. The others must
    /// stay, because a new watcher would hide a change that the old one has missed.
    async fn resume(&mut self) -> Result<()> {
        for at in 0..self.watchers.len() {
            let old = &self.watchers[at];
            if old.stream.log(|log| log.end.is_none()) {
                continue;
            }
            let last = old.results()?.pop().map_or(0, |(revision, _)| revision);
            let member = self.random.random_range(0..MEMBERS);
            let client = self.client(member).await?;
            let resume = async || Watcher::resume(&client, &old.key, last + 1).await;
            let new = eventually("the watch resumes", resume).await?;
            new.stream.wait("the first result", |log| log.events(0) > 0).await?;
            ensure!(new.results()?[0].0 >= last, "{} went back from {last}", new.key);
            self.watchers[at] = new;
        }
        Ok(())
    }

    async fn disturb(&mut self, disturbance: Disturbance) -> Result<()> {
        let victim = self.random.random_range(0..MEMBERS);
        let other = (victim + 1) % MEMBERS;
        match disturbance {
            Disturbance::LeaderChange => {
                let leader = self.cluster.leader().await?;
                self.cluster.inject_fault(leader, Fault::Pause)?;
                self.write((leader + 1) % MEMBERS).await?;
                self.cluster.recover(leader, Fault::Pause).await?;
            }
            Disturbance::Restart => {
                self.cluster.inject_fault(victim, Fault::Kill)?;
                self.write(other).await?;
                self.cluster.recover(victim, Fault::Kill).await?;
            }
            Disturbance::Snapshot => self.install_snapshot(victim, other).await?,
            Disturbance::Upgrade => {
                self.upgrades += 1;
                // A custom section makes another version of the same code.
                let component = [modules::PROBE, &[0, 2, 0, self.upgrades]].concat();
                let config = self.ctx.directory.join("config");
                std::fs::write(
                    &config,
                    json!({"record": format!("v{}", self.upgrades)}).to_string(),
                )?;
                let flags = format!("{PROBE_FLAGS} --config={}", config.display());
                deploy(self.ctx, &self.root, &component, &flags).await?;
            }
            Disturbance::Permissions => {
                self.has_extra_role = !self.has_extra_role;
                let change = if self.has_extra_role { "grant-role" } else { "revoke-role" };
                let done = async || {
                    // An attempt that timed out may have been applied.
                    self.root.run(&format!("user {change} app extra")).await?;
                    let roles = self.root.succeeds("user get app").await?;
                    ensure!(roles.contains("extra") == self.has_extra_role, "{roles}");
                    Ok(())
                };
                eventually("the roles change", done).await?;
            }
        }
        Ok(())
    }

    /// The member keeps its watchers, and misses so many writes that it needs a snapshot.
    async fn install_snapshot(&mut self, victim: usize, other: usize) -> Result<()> {
        let client = self.client(victim).await?;
        for _ in 0..WATCHERS / 4 {
            let key = script(&random_reads(&mut self.random, "/p/"));
            self.watchers.push(Watcher::open(&client, &key).await?);
        }
        self.cluster.inject_fault(victim, Fault::Isolate)?;
        let last_index = client.status().await?.raft_index;
        self.write(other).await?;
        let writer = self.client(other).await?;
        let puts = async || Ok(writer.put_concurrently("/missed/", MISSED.0, MISSED.1).await?);
        eventually("the puts are written", puts).await?;
        // An ordinary watcher of the victim would end, because its next event is compacted.
        let revision = writer.get("/missed").await?.header.unwrap_or_default().revision;
        self.root
            .at(&self.cluster.members[other].address)
            .succeeds(&format!("compact {revision}"))
            .await?;
        wait_until_purged(&self.cluster, victim, last_index).await?;
        self.cluster.recover(victim, Fault::Isolate).await?;
        let member = &self.cluster.members[victim];
        until("a snapshot is installed", async || Ok(got_snapshot(&member.log()))).await
    }

    async fn check(&mut self) -> Result<()> {
        let client = self.client(0).await?;
        // A member may still close its streams, because it has fallen behind.
        let all_are_current = async || {
            self.resume().await?;
            for watcher in &self.watchers {
                let last = watcher.results()?.pop().map(|(_, value)| value);
                let got = client.get(&watcher.key).await?.kvs.pop().map(|kv| kv.value);
                ensure!(
                    last == got,
                    "{} has {last:?}, not {got:?}: {:?}",
                    watcher.key,
                    watcher.reason()
                );
            }
            Ok(())
        };
        Wait::new("all results are current")
            .every(Duration::from_millis(100))
            .eventually(all_are_current)
            .await
    }
}

pub async fn last_results_equal_a_get(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let spec = with_short_log(&ctx, MEMBERS).with_links();
    let mut cluster = spec.flag("bcrypt-cost", 4).start().await?;
    let ctl = Ctl::instarctl()?.at(&cluster.addresses().join(",")).with_long_timeouts();
    deploy(&ctx, &ctl, modules::PROBE, PROBE_FLAGS).await?;
    for user in [ROOT.0, "app", "extra"] {
        cluster.client(0).add_user(user, ROOT.1).await?;
    }
    ctl.succeeds("role grant-permission app readwrite --prefix /").await?;
    ctl.succeeds("auth enable").await?;
    let token = cluster.client(0).authenticate(ROOT.0, ROOT.1).await?;
    cluster.members.iter_mut().for_each(|member| member.token = Some(token.clone()));
    let (root, random) = (ctl.as_user(ROOT.0, ROOT.1), StdRng::seed_from_u64(ctx.seed));
    let watchers = Vec::new();
    let mut run =
        Run { ctx: &ctx, cluster, root, random, watchers, upgrades: 0, has_extra_role: false };
    for number in 0..WATCHERS {
        let steps = match number % 4 {
            0 => json!([{"op": "caller"}, {"op": "config"}]),
            _ => random_reads(&mut run.random, "/p/"),
        };
        let client = run.client(number % MEMBERS).await?;
        run.watchers.push(Watcher::open(&client, &script(&steps)).await?);
    }
    use Disturbance::*;
    for _ in 0..ctx.scale {
        for disturbance in [LeaderChange, Restart, Snapshot, Upgrade, Permissions] {
            run.disturb(disturbance).await?;
            run.check().await.map_err(|error| error.context(format!("after {disturbance:?}")))?;
            let member = run.random.random_range(0..MEMBERS);
            run.write(member).await?;
            run.check().await?;
        }
    }
    ctx.note(format!("seed {}", ctx.seed));
    Ok(Verdict::Passed)
}
