//! What an operator does once the faults have ended: restart members that exit, replace those that ask for it, and wait for
//! full service.
//!
//! Only a member whose files were damaged may exit. If it refuses to start, it must name the remedy.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use proto::etcdserverpb as pb;
use tests::client::within;
use tests::cluster::{Cluster, Member};

use super::journal::Journal;
use crate::raw;

/// The bound on recovery, replacement of members included.
const RECOVERS_WITHIN: Duration = Duration::from_secs(60);
/// For several requests in a row, on a busy machine.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// In the message of a member that must be removed and added again with an empty data directory.
const REMEDIES: [&str; 2] = ["member remove", "move the data directory away"];
/// In the message about a damaged file that is the same on all members.
const COPY_REMEDY: &str = "copy this file from another member";
const COPIED_FILE: &str = "member/first-machine";
/// A member may exit when it finds damage, and repair it at its next start.
const EXITS_MOST: usize = 3;

pub struct Operator<'r> {
    cluster: &'r mut Cluster,
    journal: &'r Journal,
    members: Vec<Record>,
    pub replaced: usize,
}

struct Record {
    id: u64,
    is_damaged: bool,
    exits: usize,
    is_being_replaced: bool,
    is_replaced: bool,
}

impl<'r> Operator<'r> {
    pub fn new(
        cluster: &'r mut Cluster,
        journal: &'r Journal,
        ids: &[u64],
        is_damaged: &[bool],
    ) -> Self {
        let record = |(&id, &is_damaged)| Record {
            id,
            is_damaged,
            exits: 0,
            is_being_replaced: false,
            is_replaced: false,
        };
        let members = ids.iter().zip(is_damaged).map(record).collect();
        Self { cluster, journal, members, replaced: 0 }
    }

    /// Waits until every member is ready, has no alarm, and serves a write and a linearizable read.
    pub async fn wait_full_service(&mut self) -> Result<()> {
        self.ask_all("full service", serves).await.map(drop)
    }

    /// Checks that all members have the same history. Nobody may be writing.
    pub async fn check_equal(&mut self) -> Result<()> {
        let hashes = self.ask_all("HashKV", async |member| {
            let client = member.client();
            client.get("any").await?;
            let hash = client.hash_kv(0).await?;
            Ok((hash.hash_revision, hash.hash))
        });
        let hashes = hashes.await?;
        let are_equal = hashes.iter().all(|hash| *hash == hashes[0]);
        ensure!(are_equal, "members differ; (revision, HashKV) of each: {hashes:?}");
        Ok(())
    }

    /// Retries until all members answer in one round, and looks after them in between.
    async fn ask_all<T>(
        &mut self,
        what: &str,
        ask: impl AsyncFn(&Member) -> Result<T>,
    ) -> Result<Vec<T>> {
        let started = Instant::now();
        loop {
            for at in 0..self.members.len() {
                self.look_after(at).await?;
            }
            let round = async {
                let mut answers = Vec::new();
                for member in &self.cluster.members {
                    let answer = tokio::time::timeout(ATTEMPT_WITHIN, ask(member)).await;
                    let answer = answer.context("timeout").and_then(|answer| answer);
                    answers.push(answer.with_context(|| member.name.clone())?);
                }
                anyhow::Ok(answers)
            };
            match round.await {
                Ok(answers) => return Ok(answers),
                Err(error) if started.elapsed() > RECOVERS_WITHIN => {
                    bail!("no {what} within {RECOVERS_WITHIN:?}: {error:#}")
                }
                Err(_) => tokio::time::sleep(RETRY_AFTER).await,
            }
        }
    }

    async fn look_after(&mut self, at: usize) -> Result<()> {
        let intact_copy = self.cluster.members[self.undamaged()].data_directory.join(COPIED_FILE);
        let (member, record) = (&mut self.cluster.members[at], &mut self.members[at]);
        if let Some(status) = member.ended()? {
            let name = member.name.clone();
            let may_exit = record.is_damaged && !record.is_replaced;
            ensure!(may_exit, "{name} exited although it is not damaged: {status}");
            ensure!(status.code().is_some(), "{name} crashed on its damaged files: {status}");
            member.kill();
            record.exits += 1;
            let log = member.log();
            record.is_being_replaced = REMEDIES.iter().any(|remedy| log.contains(remedy));
            self.journal
                .note(format!("{name} exited; to replace: {}", record.is_being_replaced))?;
            if !record.is_being_replaced {
                ensure!(record.exits <= EXITS_MOST, "{name} keeps exiting, and names no remedy");
                if log.contains(COPY_REMEDY) {
                    std::fs::copy(intact_copy, member.data_directory.join(COPIED_FILE))?;
                }
                member.spawn()?;
            }
        }
        if !record.is_being_replaced {
            return Ok(());
        }
        // The cluster refuses changes for some seconds after a member has come back.
        match self.readd(at).await {
            Ok(members) => self.start_empty(at, &members),
            Err(status) => self.journal.note(format!("replacing m{at}: {}", status.message())),
        }
    }

    /// One attempt to remove a member and add it under the same URL. Each step may have happened in an earlier attempt.
    async fn readd(&self, at: usize) -> Result<Vec<pb::Member>, tonic::Status> {
        let (client, id) = (self.cluster.client(self.undamaged()), self.members[at].id);
        let url = self.cluster.members[at].peer_url();
        let mut members = within(ATTEMPT_WITHIN, client.members()).await?;
        if members.iter().any(|member| member.id == id) {
            members = within(ATTEMPT_WITHIN, client.member_remove(id)).await?;
        }
        if !members.iter().any(|member| member.peer_ur_ls.contains(&url)) {
            members = within(ATTEMPT_WITHIN, client.member_add(&url, false)).await?.members;
        }
        Ok(members)
    }

    fn start_empty(&mut self, at: usize, members: &[pb::Member]) -> Result<()> {
        let member = &mut self.cluster.members[at];
        // Kept for whoever looks into a failure.
        std::fs::rename(&member.data_directory, member.data_directory.with_extension("damaged"))?;
        member.joins(members);
        member.spawn()?;
        (self.members[at].is_replaced, self.members[at].is_being_replaced) = (true, false);
        self.replaced += 1;
        self.journal.note(format!("{} was replaced", member.name))
    }

    /// The position of a member whose files were never damaged.
    pub fn undamaged(&self) -> usize {
        let intact = self.members.iter().position(|member| !member.is_damaged);
        intact.expect("only a minority is damaged")
    }
}

async fn serves(member: &Member) -> Result<()> {
    let ready = raw::http(&member.address, "GET", "/readyz").await?;
    ensure!(ready.status == "200", "/readyz: {}", ready.body);
    let client = member.client();
    client.put("service", "").await?;
    client.get("service").await?;
    let alarms = client.maintenance.clone().alarm(pb::AlarmRequest::default()).await?;
    let alarms = alarms.into_inner().alarms;
    ensure!(alarms.is_empty(), "alarms: {alarms:?}");
    Ok(())
}
