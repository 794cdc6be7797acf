//! Has every machine whose component is in the state compiled, and tells the cluster.
//!
//! It follows the state and nothing else, so a member that starts, joins, or was sent a snapshot does the same. What it
//! says goes through the log: an activation counts on no member's word but that which all have read.

pub(crate) mod module;
pub(crate) mod replay;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_config::logging;
use instar_storage::{StorageError, View, Views};
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;

use crate::apply::auth_state;
use crate::apply::handles::Handle;
use crate::apply::machine::commands::{self as machine_commands, MachineDigest, is_whole};
use crate::apply::machine::migration::standing;
use crate::apply::machine::schema;
use crate::apply::machine::upload_views::Arrivals;
use crate::apply::stall::Retry;
use crate::raft::error::ProposeError;
use crate::raft::log::store::LogStore;
use crate::raft::status::MemberStatus;
use crate::runtime::{ComponentRegistry, Description, RuntimeError};

/// How long it rests after it looked at the state.
const INTERVAL: Duration = Duration::from_millis(50);

pub(crate) const GAVE_UP: &str = "the compiler gave up";
pub(crate) const LOST: &str = "the component is not the one that its digest names; put it again";

/// What was found out about a component.
struct Finding {
    ready: pb::Ready,
    /// The schema that the rows had then, on which a machine was rehearsed.
    rows_schema: Option<u32>,
    /// It was this member that failed, for reasons that may pass.
    retry: Option<Retry>,
}

impl Finding {
    /// Whether it is to be found out anew: this member may be better off now, or the rows have come to another schema.
    fn is_over(&self, rows_schema: Option<u32>) -> bool {
        let is_due = self.retry.is_some_and(|retry| retry.remaining().is_zero());
        is_due || (rows_schema.is_some() && self.rows_schema != rows_schema)
    }
}

/// Why a component is of no use here.
pub(crate) struct Refusal {
    pub reason: String,
    pub is_of_this_member: bool,
}

impl From<RuntimeError> for Refusal {
    fn from(error: RuntimeError) -> Self {
        let is_of_this_member = error.is_of_this_member();
        let reason = match is_of_this_member {
            true => format!("{error}; it tries again by itself"),
            false => error.to_string(),
        };
        Self { reason, is_of_this_member }
    }
}

impl From<&str> for Refusal {
    fn from(reason: &str) -> Self {
        Self { reason: reason.to_owned(), is_of_this_member: false }
    }
}

/// The task. It runs on the raft runtime.
pub struct MachineKeeper {
    pub own_id: u64,
    pub machines: Arc<ComponentRegistry>,
    pub views: Views,
    pub progress: Arc<MemberStatus>,
    pub shard: Arc<Handle>,
    pub arrivals: Arc<Arrivals>,
    pub log: LogStore,
}

impl MachineKeeper {
    pub async fn run(self) {
        let (mut found, mut warnings) = (BTreeMap::new(), BTreeSet::new());
        // What earlier processes have left. One that cannot read its state finds out below.
        if let Ok(blobs) = machine_commands::blobs(&*self.views.latest()) {
            self.machines.sweep(|digest| blobs.contains_key(digest));
        }
        loop {
            let looked = self.look(&mut found).await;
            let all_told = match self.warn_of_modules(&mut warnings).and(looked) {
                Ok(all_told) => all_told,
                Err(error) if error.is_damage() => {
                    self.progress.wait_repaired().await;
                    false
                }
                Err(error) => return self.progress.fail(error.to_string()),
            };
            tokio::time::sleep(INTERVAL).await;
            if all_told {
                let retries = found.values().filter_map(|finding: &Finding| finding.retry.as_ref());
                let retry = retries.map(Retry::remaining).min().unwrap_or(Duration::MAX);
                drop(tokio::time::timeout(retry, self.arrivals.news()).await);
            }
        }
    }

    /// False if the cluster could not be told of something. That is said again even if nothing else happens: the last
    /// member to be ready may have been cut off, and where nobody writes it would never get another chance.
    async fn look(
        &self,
        found: &mut BTreeMap<MachineDigest, Finding>,
    ) -> Result<bool, StorageError> {
        let mut all_told = true;
        let view = self.applied_view().await;
        if self.arrivals.take_replaced() {
            found.clear();
        }
        let blobs = machine_commands::blobs(&*view)?;
        let known = found.len();
        found.retain(|digest, _| blobs.contains_key(digest));
        if found.len() < known {
            self.machines.sweep(|digest| blobs.contains_key(digest));
        }
        self.machines.retain(|digest| blobs.contains_key(digest));
        self.arrivals.give_up(&view, |digest| {
            !found.contains_key(digest) && blobs.get(digest).is_some_and(is_whole)
        });
        let rows_schema = self.schema_of(&view);
        drop(view);
        self.forget_removed_modules()?;
        for (digest, blob) in &blobs {
            let before = found.get(digest);
            // What is found out about a module does not depend on the rows.
            let rows_schema = rows_schema.filter(|_| !blob.for_module);
            if before.is_none_or(|finding| finding.is_over(rows_schema)) {
                let retry = before.and_then(|finding| finding.retry);
                let finding = self.find_out(digest, blob.for_module, retry).await?;
                let Some(finding) = finding else { continue };
                found.insert(*digest, finding);
            }
            let told = machine_commands::readiness(&*self.views.latest(), digest)?;
            if let Some(Finding { ready, .. }) = found.get(digest)
                && told.get(&self.own_id) != Some(ready)
            {
                all_told &= self.tell(ready.clone()).await;
            }
        }
        Ok(all_told)
    }

    /// The latest state, with its arrival: that is noted after the state can be seen, and before it counts as applied.
    async fn applied_view(&self) -> Arc<View> {
        let view = self.views.latest();
        self.progress.wait_applied(view.mark().applied_index()).await;
        view
    }

    /// The schema of a state's rows; none while they are on their way to one, or if the machine that they are of is not here.
    fn schema_of(&self, view: &View) -> Option<u32> {
        let (slots, machine) = standing(&self.machines, view)?;
        slots.migration.is_none().then(|| schema::of_rows(&slots, machine.description()))
    }

    /// Tries a component out; none if it is not whole.
    async fn find_out(
        &self,
        digest: &MachineDigest,
        for_module: bool,
        before: Option<Retry>,
    ) -> Result<Option<Finding>, StorageError> {
        let view = self.applied_view().await;
        let Some(component) = machine_commands::component(&*view, digest)? else { return Ok(None) };
        let arrival = self.arrivals.take(digest);
        let rows_schema = self.schema_of(arrival.as_ref().unwrap_or(&view));
        drop(view);
        let tried = match for_module {
            true => self.try_out_module(*digest, component).await,
            false => self.try_out(*digest, component, arrival).await,
        };
        let (digest, member_id) = (Bytes::copy_from_slice(digest), self.own_id);
        Ok(Some(match tried {
            Ok(ready) => {
                let ready = pb::Ready { digest, member_id, ..ready };
                Finding { ready, rows_schema, retry: None }
            }
            Err(Refusal { reason: refusal, is_of_this_member }) => {
                let ready = pb::Ready { digest, member_id, refusal, ..Default::default() };
                let retry = is_of_this_member.then(|| Retry::after(before));
                Finding { ready, rows_schema, retry }
            }
        }))
    }

    async fn tell(&self, ready: pb::Ready) -> bool {
        match self.shard.propose_for_host(Kind::Ready(ready)).await {
            // Out of service it does not find it in its state, but the log has it.
            Ok(_) | Err(ProposeError::OutOfService(_)) => true,
            Err(error) => {
                logging::debug!(%error, "the cluster is to be told of a machine again");
                false
            }
        }
    }

    /// Compiles in the same bounded time as the member that took the component: this one may be slower.
    async fn try_out(
        &self,
        digest: MachineDigest,
        component: Vec<u8>,
        arrival: Option<Arc<View>>,
    ) -> Result<pb::Ready, Refusal> {
        // Before it is compiled: the log is shortened meanwhile.
        let commands = match &arrival {
            Some(state) => self.commands_behind(state).await,
            None => Vec::new(),
        };
        let machines = self.machines.clone();
        let compiling = move || {
            let machine = match machines.compiled(&digest) {
                Some(machine) => machine,
                None => machines.try_out(component.into())?,
            };
            let knows_authentication = auth_state::is_known_to(&machine)?;
            Ok::<_, RuntimeError>((machine, knows_authentication))
        };
        let compiled = tokio::task::spawn_blocking(compiling).await;
        let (machine, knows_authentication) = compiled.map_err(|_| Refusal::from(GAVE_UP))??;
        if machine.digest() != digest {
            return Err(LOST.into());
        }
        let description = machine.description();
        tracing::info!(
            machine = instar_storage::host_table::digest_name(&digest),
            version = description.version,
            "a machine is compiled"
        );
        let ready = pb::Ready { knows_authentication, ..described(description) };
        let state = arrival.unwrap_or_else(|| self.views.latest());
        self.rehearse(machine.clone(), state, commands, ready).await
    }
}

fn described(description: &Description) -> pb::Ready {
    pb::Ready {
        name: description.name.clone(),
        version: description.version.clone(),
        schema_version: description.schema_version,
        tables: schema::tables_of(description),
        ..pb::Ready::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the member that took a component compiled it in a bounded time. The others may be slower than that one: they say
    /// that they are late, which is nothing against the component.
    #[test]
    fn who_compiles_too_slowly_says_so_and_tries_again() {
        let Refusal { reason, is_of_this_member } =
            RuntimeError::CompileTime { seconds: 30 }.into();
        assert!(is_of_this_member);
        assert!(reason.contains("more than the 30 s that are allowed"), "{reason}");
        assert!(reason.ends_with("it tries again by itself"), "{reason}");
    }
}
