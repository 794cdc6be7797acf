//! Simulates an operator after the faults have ended: restarts members that exit, replaces those
//! whose error message asks for it, and waits for full service.
//!
//! Only a member whose files were damaged may exit. If it cannot start, its error message must say
//! how to recover.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::client::within;
use tests::cluster::{Cluster, Member};
use tests::wait::Wait;

use super::fault_log::FaultLog;
use crate::raw;

/// The timeout for recovery, including member replacement.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough for several sequential requests on a busy host.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Log fragments of a member that must be removed and re-added with an empty data directory.
const REPLACE_ADVICE: [&str; 2] = ["member remove", "move the data directory away"];
/// Log fragment for a damaged file that is identical on all members.
const COPY_ADVICE: &str = "copy this file from another member";
const COPIED_FILE: &str = "member/first-machine";
/// A member may exit when it detects damage, and repair it at the next start.
const MAX_EXITS: usize = 3;

pub struct Operator<'r> {
    cluster: &'r mut Cluster,
    fault_log: &'r FaultLog,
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
        fault_log: &'r FaultLog,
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
        Self { cluster, fault_log, members, replaced: 0 }
    }

    /// Waits until every member is ready, has no alarm, and serves a write and a linearizable read.
    pub async fn wait_full_service(&mut self) -> Result<()> {
        self.query_all("all members serve", check_serving).await.map(drop)
    }

    /// Checks that all members have the same history. No client may be writing.
    pub async fn check_equal(&mut self) -> Result<()> {
        let hashes = self.query_all("all members report their HashKV", async |member| {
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

    /// Retries until all members respond in the same round. Before each round, restarts or replaces
    /// members that have exited.
    async fn query_all<T>(
        &mut self,
        what: &str,
        query: impl AsyncFn(&Member) -> Result<T>,
    ) -> Result<Vec<T>> {
        let wait = Wait::new(what).at_most(RECOVERY_TIMEOUT).every(RETRY_DELAY);
        loop {
            for at in 0..self.members.len() {
                self.supervise(at).await?;
            }
            let round = async {
                let mut responses = Vec::new();
                for member in &self.cluster.members {
                    let response = tokio::time::timeout(ATTEMPT_TIMEOUT, query(member)).await;
                    let response = response.context("timeout").and_then(|response| response);
                    responses.push(response.with_context(|| member.name.clone())?);
                }
                anyhow::Ok(responses)
            };
            match round.await {
                Ok(responses) => return Ok(responses),
                Err(error) => wait.pause(&format!("{error:#}")).await?,
            }
        }
    }

    async fn supervise(&mut self, at: usize) -> Result<()> {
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
            record.is_being_replaced = REPLACE_ADVICE.iter().any(|advice| log.contains(advice));
            self.fault_log
                .note(format!("{name} exited; to replace: {}", record.is_being_replaced))?;
            if !record.is_being_replaced {
                ensure!(record.exits <= MAX_EXITS, "{name} keeps exiting without recovery advice");
                if log.contains(COPY_ADVICE) {
                    std::fs::copy(intact_copy, member.data_directory.join(COPIED_FILE))?;
                }
                member.spawn()?;
            }
        }
        if !record.is_being_replaced {
            return Ok(());
        }
        // The cluster rejects membership changes for a few seconds after a member reconnects.
        match self.readd(at).await {
            Ok(members) => self.start_empty(at, &members),
            Err(status) => self.fault_log.note(format!("replacing m{at}: {}", status.message())),
        }
    }

    /// Makes one attempt to remove a member and re-add it with the same URL. Skips steps that an
    /// earlier attempt completed.
    async fn readd(&self, at: usize) -> Result<Vec<pb::Member>, tonic::Status> {
        let (client, id) = (self.cluster.client(self.undamaged()), self.members[at].id);
        let url = self.cluster.members[at].peer_url();
        let mut members = within(ATTEMPT_TIMEOUT, client.members()).await?;
        if members.iter().any(|member| member.id == id) {
            members = within(ATTEMPT_TIMEOUT, client.member_remove(id)).await?;
        }
        if !members.iter().any(|member| member.peer_ur_ls.contains(&url)) {
            members = within(ATTEMPT_TIMEOUT, client.member_add(&url, false)).await?.members;
        }
        Ok(members)
    }

    fn start_empty(&mut self, at: usize, members: &[pb::Member]) -> Result<()> {
        let member = &mut self.cluster.members[at];
        // Keep the damaged directory for debugging.
        std::fs::rename(&member.data_directory, member.data_directory.with_extension("damaged"))?;
        member.set_initial_cluster(members);
        member.spawn()?;
        (self.members[at].is_replaced, self.members[at].is_being_replaced) = (true, false);
        self.replaced += 1;
        self.fault_log.note(format!("{} was replaced", member.name))
    }

    /// Returns the index of a member whose files were never damaged.
    pub fn undamaged(&self) -> usize {
        let intact = self.members.iter().position(|member| !member.is_damaged);
        intact.expect("only a minority is damaged")
    }
}

async fn check_serving(member: &Member) -> Result<()> {
    let ready = raw::http(&member.address, "GET", "/readyz").await?;
    ensure!(ready.status == "200", "/readyz: {}", ready.body);
    let client = member.client();
    client.put("service", "").await?;
    client.get("service").await?;
    let alarms = client.alarms().await?;
    ensure!(alarms.is_empty(), "alarms: {alarms:?}");
    Ok(())
}
