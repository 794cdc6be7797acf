//! Membership changes in a running cluster.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{Cluster, Member, READY_TIMEOUT};
use crate::client::within;
use crate::wait::Wait;

/// The timeout of one attempt to change the membership.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a removed member may take to exit. etcd waits one second first.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

impl Cluster {
    /// Adds a member via the member at index `through`, without starting it. Returns its index.
    pub async fn add(&mut self, through: usize, is_learner: bool) -> Result<usize> {
        let mut new_member = self.next_member()?;
        let url = new_member.peer_url();
        let client = self.client(through);
        let wait = Wait::new("a member is added").at_most(READY_TIMEOUT);
        let members = loop {
            let status = match within(CHANGE_TIMEOUT, client.member_add(&url, is_learner)).await {
                Ok(added) => break added.members,
                Err(status) => status,
            };
            // The request may have succeeded despite the error.
            if let Ok(members) = within(CHANGE_TIMEOUT, client.members()).await
                && members.iter().any(|member| member.peer_ur_ls.contains(&url))
            {
                break members;
            }
            wait.pause(&status.to_string()).await?;
        };
        new_member.set_initial_cluster(&members);
        self.members.push(new_member);
        Ok(self.members.len() - 1)
    }

    /// Like `add`, for a replica in `zone`.
    pub async fn add_replica(&mut self, through: usize, zone: &str) -> Result<usize> {
        let (mut replica, client) = (self.next_member()?, self.client(through));
        let url = replica.peer_url();
        let added = self.members[through].retry_until_ok(async || client.add_replica(&url).await);
        replica.set_initial_cluster(&added.await?.members);
        replica.flags.push(format!("--zone={zone}"));
        self.members.push(replica);
        Ok(self.members.len() - 1)
    }

    fn next_member(&mut self) -> Result<Member> {
        let is_free = |name: &String| {
            let directory = self.members[0].data_directory.with_file_name(name);
            !directory.exists() && self.members.iter().all(|member| member.name != *name)
        };
        let name = (0..).map(|at| format!("m{at}")).find(is_free);
        self.new_member(&name.context("no unused member name")?)
    }

    /// Adds a member, starts it, and waits until it is ready.
    pub async fn grow(&mut self, through: usize, is_learner: bool) -> Result<usize> {
        let at = self.add(through, is_learner).await?;
        self.members[at].start().await?;
        Ok(at)
    }

    /// Removes the member at index `at` via the member at `through`, and waits until its process
    /// exits.
    pub async fn shrink(&mut self, through: usize, at: usize) -> Result<()> {
        let id = self.id(through, at).await?;
        self.remove(through, id).await?;
        let mut removed = self.members.remove(at);
        if removed.is_started() {
            let exit = removed.wait_exit(EXIT_TIMEOUT).await?;
            ensure!(exit.status.success(), "the removed member exited with {}", exit.status);
            let message = "the member has been permanently removed from the cluster";
            ensure!(
                removed.log().contains(message),
                "the removed member did not log why it exited"
            );
        }
        Ok(())
    }

    /// Removes the member with this ID, retrying on errors.
    pub async fn remove(&self, through: usize, id: u64) -> Result<()> {
        let client = self.client(through);
        let wait = Wait::new(&format!("{id:x} is removed")).at_most(READY_TIMEOUT);
        loop {
            let Err(status) = within(CHANGE_TIMEOUT, client.member_remove(id)).await else {
                return Ok(());
            };
            if let Ok(members) = within(CHANGE_TIMEOUT, client.members()).await
                && members.iter().all(|member| member.id != id)
            {
                return Ok(());
            }
            wait.pause(&status.to_string()).await?;
        }
    }

    /// Promotes the learner with this ID, once it has caught up.
    pub async fn promote(&self, through: usize, id: u64) -> Result<()> {
        let client = self.client(through);
        let promote = async || {
            // An earlier attempt may have succeeded despite its error.
            if client.members().await?.iter().any(|it| it.id == id && !it.is_learner) {
                Ok(())
            } else {
                client.member_promote(id).await.map(drop)
            }
        };
        self.members[through].retry_until_ok(promote).await
    }

    /// Looks up the ID of the member at index `at` by its peer URL, via the member at `through`.
    pub async fn id(&self, through: usize, at: usize) -> Result<u64> {
        let (client, url) = (self.client(through), self.members[at].peer_url());
        let members = self.members[through].retry_until_ok(async || client.members().await).await?;
        let found = members.iter().find(|member| member.peer_ur_ls.contains(&url));
        found.map(|member| member.id).with_context(|| format!("no member at {url}: {members:?}"))
    }
}
