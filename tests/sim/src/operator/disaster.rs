//! The operator begins a second history under faults, leaves members of the first running, and then
//! rebuilds one cluster of the full size.
//!
//! `ledger` checks what clients see meanwhile. At the end, every member must also have the keys of
//! the earlier work: all of them, those of the backup, or after a reinstallation none.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use instar_config::limits::SLOW_PEER_ALLOWANCE;
use rand::RngExt;
use rand::seq::SliceRandom;
use tests::check::{Rows, Timeline};
use tests::client::Client;
use tests::load::states;

use super::ledger::{HistoryId, Ledger};
use super::repair::{self, announce, hosts, is_replica, voters, without};
use crate::faults;
use crate::plan::{Disaster, Work, one_of};
use crate::work::membership::founding_flags;
use crate::work::{Actor, backups};
use crate::world::{Data, HOST_NAMES, world};

/// The default of `--initial-cluster-token`, so that a restored member gets its old ID.
pub(super) const TOKEN: &str = "etcd-cluster";
/// The longest time before the operator notices that something is wrong.
const REACTION_TIME: Duration = Duration::from_secs(5);

/// The operator's actions, each of which keeps the ledger informed.
struct DisasterSteps<'a> {
    actor: Actor,
    ledger: &'a Ledger,
}

/// `earlier` is a backup that was taken under faults, or exported from the archive.
pub async fn run(
    actor: &mut Actor,
    disaster: Disaster,
    earlier: Option<Vec<u8>>,
    timeline: &Timeline,
) -> Result<()> {
    if disaster == Disaster::ForgottenWrite {
        return super::forgotten_write::run(actor).await;
    }
    let ledger = Ledger::new();
    let latest = timeline.states.last().context("the timeline is empty")?;
    let mut steps = DisasterSteps { actor: actor.fork(), ledger: &ledger };
    let clients = try_join_all(hosts().into_iter().map(|it| ledger.use_host(actor.fork(), it)));
    let events = async {
        steps.actor.pause(Duration::from_secs(2)).await;
        match disaster {
            Disaster::ForcedCluster => steps.force_next_to_cluster().await?,
            Disaster::LostMajority => steps.lose_majority().await?,
            Disaster::ForgottenWrite => bail!("this disaster has no second history"),
            Disaster::Reinstall => return steps.reinstall().await.map(|()| Rows::new()),
            Disaster::Restore => {
                let revision = steps.restore(earlier).await?;
                return Ok(timeline.at(revision).unwrap_or(latest).clone());
            }
        }
        Ok(latest.clone())
    };
    let mut duration = Duration::from_secs(actor.random.random_range(4..14));
    if disaster == Disaster::LostMajority {
        // The end of the faults would cut its outage short.
        duration += SLOW_PEER_ALLOWANCE;
    }
    let expected = tokio::select! {
        biased;
        expected = faults::during(actor.fork(), duration, events) => expected?,
        ended = clients => return ended.and_then(|_| bail!("the ledger's clients have ended")),
    };
    for host in hosts() {
        ledger.read(actor, host).await?;
        let read = async |client: Client| {
            let revision = client.get("any").await?.header.unwrap_or_default().revision;
            states(&client, revision..=revision).await
        };
        let found = actor.retry_on(&[host], "read the earlier keys", read).await?;
        let name = HOST_NAMES[host];
        ensure!(found.first() == Some(&expected), "after {disaster:?}, {name} has the wrong keys");
    }
    repair::check_full_size(actor).await
}

impl DisasterSteps<'_> {
    /// Both clusters can serve while a fault keeps them apart. Then the operator keeps one of them.
    async fn force_next_to_cluster(&mut self) -> Result<()> {
        let host = one_of(&mut self.actor.random, &voters());
        let others = without(&voters(), &[host]);
        // They exit as removed once they reach the forced member.
        hosts().into_iter().for_each(|other| world().members[other].data.set(Data::LeftBehind));
        let flags = Vec::from_iter(others.iter().map(|other| world().members[*other].take_down()));
        let forced = self.force(host).await?;
        for (other, flags) in others.iter().zip(flags) {
            world().members[*other].deploy(flags);
        }
        self.actor.pause(REACTION_TIME).await;
        if self.actor.random.random() {
            self.ledger.assign(host, Ledger::FIRST);
            return repair::bring_back(&mut self.actor, host, &others).await;
        }
        announce("delete the old cluster", &others);
        self.delete_voters(&others)?;
        self.rebuild(forced, vec![host]).await
    }

    /// The empty majority must wait, even if it cannot reach a survivor.
    async fn lose_majority(&mut self) -> Result<()> {
        let mut shuffled = voters();
        shuffled.shuffle(&mut self.actor.random);
        let (wiped, survivors) = shuffled.split_at(shuffled.len() / 2 + 1);
        announce("wipe a majority", wiped);
        wiped.iter().try_for_each(|host| world().members[*host].wipe())?;
        self.ledger.end(Ledger::FIRST);
        // Members with host names wait that much longer before they found a cluster.
        let outage = SLOW_PEER_ALLOWANCE + REACTION_TIME.mul_f64(self.actor.random.random());
        if self.actor.random.random() {
            faults::separate(&self.actor, wiped, survivors, outage);
        }
        tokio::time::sleep(outage).await;
        self.actor.pause(REACTION_TIME).await;
        self.delete_voters(wiped)?;
        // Until then, another survivor may still say that it leads.
        tokio::time::sleep(world().plan.election_timeout * 3).await;
        let forced = self.force(survivors[0]).await?;
        self.rebuild(forced, vec![survivors[0]]).await
    }

    /// Returns the revision of the backup.
    async fn restore(&mut self, earlier: Option<Vec<u8>>) -> Result<i64> {
        let mut restored = voters();
        let backup = match earlier {
            Some(backup) => backup,
            None => {
                // An earlier backup may have no history. A voter that is overlooked then makes the
                // restored members exit, with a message that says so.
                if self.actor.random.random_ratio(2, 3) {
                    restored.remove(self.actor.random.random_range(0..restored.len()));
                }
                self.actor.retry("take a backup", backups::download).await?
            }
        };
        // A backup from just now may have any of the ledger's keys.
        let history = self.ledger.fork();
        announce("restore a backup", &restored);
        self.delete_voters(&restored)?;
        let revision =
            backups::write_members(&mut self.actor, &backup, &voters(), &restored, TOKEN)?;
        self.found(history, restored).await?;
        Ok(revision)
    }

    async fn reinstall(&mut self) -> Result<()> {
        announce("install the cluster again", &voters());
        self.delete_voters(&voters())?;
        if world().plan.has_auto_join() {
            if world().plan.has(Work::Archive) {
                // They must serve nothing, because the archive has their cluster.
                voters()
                    .into_iter()
                    .for_each(|host| world().members[host].deploy(founding_flags()));
                tokio::time::sleep(SLOW_PEER_ALLOWANCE + REACTION_TIME).await;
            }
            announce("delete all that is left of the cluster", &hosts());
            self.delete_voters(&hosts())?;
            world().bucket.clear();
        }
        self.found(self.ledger.begin(), voters()).await
    }

    /// Deletes at least a majority of the first history. Its other members keep running.
    fn delete_voters(&self, deleted: &[usize]) -> Result<()> {
        self.ledger.end(Ledger::FIRST);
        for host in hosts() {
            if deleted.contains(&host) {
                world().members[host].retire()?;
            } else if self.ledger.history_of(host) == Ledger::FIRST {
                announce("leave a member behind", &[host]);
                world().members[host].data.set(Data::LeftBehind);
            }
        }
        Ok(())
    }

    /// Restarts a member with `--force-new-cluster`, and removes the flag once it serves.
    async fn force(&mut self, host: usize) -> Result<HistoryId> {
        announce("force a new cluster", &[host]);
        let member = &world().members[host];
        let history = self.ledger.fork();
        let flags = member.take_down();
        self.ledger.assign(host, history);
        member.data.set(Data::Own);
        member.deploy([&flags[..], &["--force-new-cluster".to_owned()]].concat());
        repair::wait_for_reads(&mut self.actor, &[host]).await?;
        member.deploy(flags);
        Ok(history)
    }

    /// Starts the first members of a history with the flags that the cluster was founded with.
    async fn found(&mut self, history: HistoryId, founders: Vec<usize>) -> Result<()> {
        for &host in &founders {
            self.ledger.assign(host, history);
            world().members[host].deploy(founding_flags());
        }
        repair::wait_for_reads(&mut self.actor, &founders).await?;
        self.rebuild(history, founders).await
    }

    /// Adds a member on each other host, after those that were left behind have run for a while.
    async fn rebuild(&mut self, history: HistoryId, mut members: Vec<usize>) -> Result<()> {
        self.actor.pause(REACTION_TIME).await;
        for host in without(&hosts(), &members) {
            if is_replica(host) {
                // The environment of an early backup has no replicas.
                repair::finalise(&mut self.actor, &members[..1]).await?;
            }
            self.ledger.assign(host, history);
            repair::bring_back(&mut self.actor, host, &members).await?;
            members.push(host);
        }
        Ok(())
    }
}
