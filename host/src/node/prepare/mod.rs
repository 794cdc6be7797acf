//! Compiles and dry-runs every uploaded component, and reports the result to the cluster.
//!
//! The task follows only the state, so it works the same after a restart, a join or a snapshot
//! install. Its readiness reports go through the log, so that all members decide an activation from
//! the same reports.

mod migration;
mod module;
mod refusal;
mod replay;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_config::logging;
use instar_env::thread::spawn_blocking;
use instar_storage::{StorageError, View, Views};
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;

use self::migration::{add_dry_run, slots_and_machine};
use self::refusal::{COMPILER_PANICKED, DIGEST_MISMATCH, Refusal};
use crate::apply::auth_state;
use crate::apply::handles::Handle;
use crate::apply::host_table::{self, MachineDigest, is_whole};
use crate::raft::builder::Shared;

use crate::apply::machine::schema;
use crate::apply::machine::upload_views::UploadViews;
use crate::apply::stall::Backoff;
use crate::raft::error::ProposeError;
use crate::raft::log::store::LogStore;
use crate::raft::status::MemberStatus;
use crate::runtime::{ComponentRegistry, Description, Outcome, RuntimeError};

/// The pause after each scan of the state.
const INTERVAL: Duration = Duration::from_millis(50);

/// The result of preparing a component.
struct Prepared {
    ready: pb::Ready,
    /// The schema of the rows that the dry run used.
    rows_schema: Option<u32>,
    /// Set if the failure was local to this member and may be transient.
    retry: Option<Backoff>,
}

impl Prepared {
    /// Whether to prepare the component again: a retry is due, or the rows have another schema.
    fn is_stale(&self, rows_schema: Option<u32>) -> bool {
        let is_due = self.retry.is_some_and(|retry| retry.remaining().is_zero());
        is_due || (rows_schema.is_some() && self.rows_schema != rows_schema)
    }
}

/// The task that prepares components. It runs on the Raft runtime.
pub struct Preparer {
    own_id: u64,
    registry: Arc<ComponentRegistry>,
    views: Views,
    status: Arc<MemberStatus>,
    handle: Arc<Handle>,
    upload_views: Arc<UploadViews>,
    log: LogStore,
}

impl Preparer {
    pub fn new(
        raft: &Shared<Outcome>,
        registry: Arc<ComponentRegistry>,
        views: Views,
        upload_views: Arc<UploadViews>,
    ) -> Self {
        Self {
            own_id: raft.peers.own_id(),
            registry,
            views,
            status: raft.status.clone(),
            handle: raft.handles.own(),
            upload_views,
            log: raft.log.clone(),
        }
    }

    pub async fn run(self) {
        let mut results = BTreeMap::new();
        let mut warnings = BTreeSet::new();
        // Clear the cache of components that earlier processes left. A read error is handled below.
        if let Ok(blobs) = host_table::blobs(&*self.views.latest()) {
            self.registry.sweep(|digest| blobs.contains_key(digest));
        }
        loop {
            let scanned = self.scan(&mut results).await;
            let all_reported = match module::log_warnings(&self.views, &mut warnings).and(scanned) {
                Ok(all_reported) => all_reported,
                Err(error) if error.is_damage() => {
                    self.status.service.wait_repaired().await;
                    false
                }
                Err(error) => return self.status.exit.fail(error.to_string()),
            };
            tokio::time::sleep(INTERVAL).await;
            if all_reported {
                let retries =
                    results.values().filter_map(|prepared: &Prepared| prepared.retry.as_ref());
                let retry = retries.map(Backoff::remaining).min().unwrap_or(Duration::MAX);
                drop(tokio::time::timeout(retry, self.upload_views.changed()).await);
            }
        }
    }

    /// Prepares new components and reports them. Returns false if a report could not be proposed.
    /// The caller then retries without waiting for a change: in an idle cluster, a partitioned
    /// member would otherwise never report.
    async fn scan(
        &self,
        results: &mut BTreeMap<MachineDigest, Prepared>,
    ) -> Result<bool, StorageError> {
        let mut all_reported = true;
        let view = self.applied_view().await;
        if self.upload_views.take_replaced() {
            results.clear();
        }
        let blobs = host_table::blobs(&*view)?;
        let known = results.len();
        results.retain(|digest, _| blobs.contains_key(digest));
        if results.len() < known {
            self.registry.sweep(|digest| blobs.contains_key(digest));
        }
        self.registry.retain(|digest| blobs.contains_key(digest));
        self.upload_views.prune(&view, |digest| {
            !results.contains_key(digest) && blobs.get(digest).is_some_and(is_whole)
        });
        let rows_schema = self.schema_of(&view);
        drop(view);
        module::forget_removed(&self.registry, &self.views)?;
        for (digest, blob) in &blobs {
            let before = results.get(digest);
            // A module's result does not depend on the rows.
            let rows_schema = if blob.for_module { None } else { rows_schema };
            if before.is_none_or(|prepared| prepared.is_stale(rows_schema)) {
                let retry = before.and_then(|prepared| prepared.retry);
                let prepared = self.prepare(digest, blob.for_module, retry).await?;
                let Some(prepared) = prepared else { continue };
                results.insert(*digest, prepared);
            }
            let reports = host_table::readiness(&*self.views.latest(), digest)?;
            if let Some(Prepared { ready, .. }) = results.get(digest)
                && reports.get(&self.own_id) != Some(ready)
            {
                all_reported &= self.report(ready.clone()).await;
            }
        }
        Ok(all_reported)
    }

    /// The latest view, once it counts as applied. Its upload view is recorded between the two.
    async fn applied_view(&self) -> Arc<View> {
        let view = self.views.latest();
        self.status.indices.wait_applied(view.applied_state().applied_index()).await;
        view
    }

    /// The schema of a view's rows. `None` during a migration, or if the view's machine is no
    /// longer compiled here.
    fn schema_of(&self, view: &View) -> Option<u32> {
        let (slots, machine) = slots_and_machine(&self.registry, view)?;
        slots.migration.is_none().then(|| schema::of_rows(&slots, machine.description()))
    }

    /// Prepares a component. Returns `None` if it is not fully uploaded.
    async fn prepare(
        &self,
        digest: &MachineDigest,
        for_module: bool,
        before: Option<Backoff>,
    ) -> Result<Option<Prepared>, StorageError> {
        let view = self.applied_view().await;
        let Some(component) = host_table::component(&*view, digest)? else { return Ok(None) };
        let upload_view = self.upload_views.take(digest);
        let rows_schema = self.schema_of(upload_view.as_ref().unwrap_or(&view));
        drop(view);
        let tried = if for_module {
            module::compile_module(self.registry.clone(), *digest, component).await
        } else {
            self.prepare_machine(*digest, component, upload_view).await
        };
        let digest = Bytes::copy_from_slice(digest);
        let member_id = self.own_id;
        Ok(Some(match tried {
            Ok(ready) => {
                let ready = pb::Ready { digest, member_id, ..ready };
                Prepared { ready, rows_schema, retry: None }
            }
            Err(Refusal { reason: refusal, is_local }) => {
                let ready = pb::Ready { digest, member_id, refusal, ..Default::default() };
                let retry = is_local.then(|| Backoff::after(before));
                Prepared { ready, rows_schema, retry }
            }
        }))
    }

    async fn report(&self, ready: pb::Ready) -> bool {
        match self.handle.propose_for_host(Kind::Ready(ready)).await {
            // The report is in the log, although a member that is out of service does not apply it.
            Ok(_) | Err(ProposeError::OutOfService(_)) => true,
            Err(error) => {
                logging::debug!(%error, "proposing a readiness report failed; retrying");
                false
            }
        }
    }

    /// Compiles and dry-runs a machine. The compile time limit applies here too, because this
    /// member may be slower than the one that accepted the upload.
    async fn prepare_machine(
        &self,
        digest: MachineDigest,
        component: Vec<u8>,
        upload_view: Option<Arc<View>>,
    ) -> Result<pb::Ready, Refusal> {
        // Read the log first: it may be purged during compilation.
        let commands = match &upload_view {
            Some(state) => replay::read_commands(&self.log, state).await,
            None => Vec::new(),
        };
        let registry = self.registry.clone();
        let compiling = move || {
            let machine = match registry.compiled(&digest) {
                Some(machine) => machine,
                None => registry.compile_untrusted(component.into())?,
            };
            let knows_authentication = auth_state::is_known_to(&machine)?;
            Ok::<_, RuntimeError>((machine, knows_authentication))
        };
        let compiled = spawn_blocking(compiling).await;
        let (machine, knows_authentication) =
            compiled.map_err(|_| Refusal::from(COMPILER_PANICKED))??;
        if machine.digest() != digest {
            return Err(DIGEST_MISMATCH.into());
        }
        let description = machine.description();
        tracing::info!(
            machine = instar_storage::host_table::digest_name(&digest),
            version = description.version,
            "compiled a state machine"
        );
        let ready = pb::Ready { knows_authentication, ..described(description) };
        let state = upload_view.unwrap_or_else(|| self.views.latest());
        add_dry_run(&self.registry, machine.clone(), state, commands, ready).await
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
