//! Compiles and dry-runs every uploaded component, and reports the result to the cluster.
//!
//! The task follows only the state, so it works the same after a restart, a join or a snapshot
//! install. Its readiness reports go through the log, so that all members decide an activation from
//! the same reports. A state machine counts as ready while its dry run goes on: a large state takes
//! minutes, and a fix may be urgent. `machine prepare` and `machine finalise` wait for its end.

mod dry_run;
mod job;
mod module;
mod prepared;
mod refusal;
mod replay;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_apply::auth_state;
use instar_apply::handles::Handle;
use instar_apply::host_table::{self, MachineDigest, is_whole};
use instar_apply::machine::schema;
use instar_apply::machine::upload_views::UploadViews;
use instar_apply::stall::Backoff;
use instar_config::logging;
use instar_env::thread::spawn_blocking;
use instar_raft::builder::Shared;
use instar_raft::error::ProposeError;
use instar_raft::log::store::LogStore;
use instar_raft::status::MemberStatus;
use instar_runtime::{ComponentRegistry, Description, Machine, Outcome, RuntimeError};
use instar_storage::{StorageError, View, Views};
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;
use proto::instar::v1::dry_run::Status;

use self::dry_run::Report;
use self::job::{Runner, slots_and_machine};
use self::prepared::{Inputs, Prepared, Stage};
use self::refusal::{COMPILER_PANICKED, DIGEST_MISMATCH, Refusal};

/// The pause after each scan of the state.
const INTERVAL: Duration = Duration::from_millis(50);

/// The task that prepares components. It runs on the Raft runtime.
pub struct Preparer {
    own_id: u64,
    registry: Arc<ComponentRegistry>,
    views: Views,
    status: Arc<MemberStatus>,
    handle: Arc<Handle>,
    upload_views: Arc<UploadViews>,
    log: LogStore,
    runner: Arc<Runner>,
    /// Whether a snapshot was installed, after which this member's earlier reports may be those of a
    /// damaged state.
    is_state_replaced: bool,
}

impl Preparer {
    pub fn new(
        raft: &Shared<Outcome>,
        registry: &Arc<ComponentRegistry>,
        views: &Views,
        upload_views: Arc<UploadViews>,
        memory_bytes: Option<u64>,
    ) -> Self {
        let runner = Arc::new(Runner {
            registry: registry.clone(),
            views: views.clone(),
            upload_views: upload_views.clone(),
            directory: raft.peers.snapshot_directory().join("dry-run"),
            turn: Arc::default(),
            memory_bytes: memory_bytes.unwrap_or(u64::MAX),
        });
        Self {
            runner,
            is_state_replaced: false,
            own_id: raft.peers.own_id(),
            registry: registry.clone(),
            views: views.clone(),
            status: raft.status.clone(),
            handle: raft.handles.own(),
            upload_views,
            log: raft.log.clone(),
        }
    }

    pub async fn run(mut self) {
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
                let retries = results.values().filter_map(Prepared::retry);
                let retry = retries.map(|it| it.remaining()).min().unwrap_or(Duration::MAX);
                drop(tokio::time::timeout(retry, self.upload_views.changed()).await);
            }
        }
    }

    /// Prepares new components and reports them. Returns false if a report could not be proposed.
    /// The caller then retries without waiting for a change: in an idle cluster, a partitioned
    /// member would otherwise never report.
    async fn scan(
        &mut self,
        results: &mut BTreeMap<MachineDigest, Prepared>,
    ) -> Result<bool, StorageError> {
        let mut all_reported = true;
        let view = self.applied_view().await;
        if self.upload_views.take_replaced() {
            results.clear();
            self.is_state_replaced = true;
        }
        let blobs = host_table::blobs(&*view)?;
        let known = results.len();
        results.retain(|digest, _| blobs.contains_key(digest));
        if results.len() < known {
            self.registry.sweep(|digest| blobs.contains_key(digest));
        }
        self.registry.retain(|digest| blobs.contains_key(digest));
        let rows_schema = self.schema_of(&view);
        // A module's result depends on neither.
        let inputs_of = |blob: &pb::Blob| {
            if blob.for_module {
                Inputs::default()
            } else {
                Inputs { upload: blob.number, rows_schema }
            }
        };
        let is_due = |results: &BTreeMap<_, Prepared>, digest: &MachineDigest| {
            let is_stale = |blob| results.get(digest).is_none_or(|it| it.is_stale(inputs_of(blob)));
            blobs.get(digest).is_some_and(|blob| is_whole(blob) && is_stale(blob))
        };
        self.upload_views.prune(&view, |digest| is_due(results, digest));
        drop(view);
        module::forget_removed(&self.registry, &self.views)?;
        for digest in blobs.keys() {
            if is_due(results, digest) {
                let backoff = results.remove(digest).and_then(|before| before.backoff);
                results.extend(self.prepare(digest, backoff).await?.map(|it| (*digest, it)));
            }
            let reported =
                host_table::readiness(&*self.views.latest(), digest)?.remove(&self.own_id);
            if let Some(prepared) = results.get_mut(digest)
                && let Some(ready) = prepared.report()
                && reported.as_ref() != Some(&ready)
            {
                all_reported &= self.report(ready).await;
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
        backoff: Option<Backoff>,
    ) -> Result<Option<Prepared>, StorageError> {
        let view = self.applied_view().await;
        let blob = host_table::blob(&*view, digest)?;
        let Some((blob, component)) = blob.zip(host_table::component(&*view, digest)?) else {
            return Ok(None);
        };
        let reports = host_table::readiness(&*view, digest)?;
        let upload_view = self.upload_views.take(digest);
        let rows_schema = self.schema_of(upload_view.as_ref().unwrap_or(&view));
        drop(view);
        let (inputs, tried) = if blob.for_module {
            let compiled = module::compile_module(self.registry.clone(), *digest, component).await;
            (Inputs::default(), compiled.map(|ready| (ready, Stage::Compiled)))
        } else {
            let inputs = Inputs { upload: blob.number, rows_schema };
            let results = reports.into_values().filter(|ready| inputs.has_result_in(ready));
            (inputs, self.prepare_machine(*digest, component, upload_view, results.collect()).await)
        };
        let (digest, member_id) = (Bytes::copy_from_slice(digest), self.own_id);
        let ready = pb::Ready { digest, member_id, ..pb::Ready::default() };
        let mut prepared = Prepared { ready, stage: Stage::Compiled, inputs, backoff };
        match tried {
            Ok((ready, stage)) => {
                prepared.ready = pb::Ready { digest: prepared.ready.digest, member_id, ..ready };
                prepared.stage = stage;
            }
            Err(refusal) => prepared.refuse(refusal),
        }
        Ok(Some(prepared))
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

    /// Compiles a machine, and starts its dry run. `results` are the reports of those that have
    /// ended. The compile time limit applies here too, because this
    /// member may be slower than the one that accepted the upload.
    async fn prepare_machine(
        &self,
        digest: MachineDigest,
        component: Vec<u8>,
        upload_view: Option<Arc<View>>,
        results: Vec<pb::Ready>,
    ) -> Result<(pb::Ready, Stage), Refusal> {
        // Read the log first: it may be purged during compilation.
        let recent = match &upload_view {
            Some(state) => {
                replay::read_commands(&self.log, self.status.indices.first(), state.clone()).await
            }
            None => replay::Recent::default(),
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
        // A restart or a snapshot install is no reason to repeat a dry run that has ended.
        let results = if upload_view.is_none() { results } else { Vec::new() };
        let view = upload_view.unwrap_or_else(|| self.views.latest());
        let stage = self.begin_dry_run(machine, &ready, view, recent, results);
        Ok((ready, stage))
    }

    /// `results` is empty if the component has just been uploaded.
    fn begin_dry_run(
        &self,
        machine: Machine,
        ready: &pb::Ready,
        view: Arc<View>,
        recent: replay::Recent,
        results: Vec<pb::Ready>,
    ) -> Stage {
        let skipped = Stage::Reported(Report::default());
        let Some((slots, active)) = slots_and_machine(&self.registry, &view) else {
            return skipped;
        };
        let trusted = if slots.on_probation { &slots.previous[..] } else { &active.digest() };
        if trusted == machine.digest()
            || schema::check_successor(&slots, active.description(), ready).is_err()
        {
            return skipped;
        }
        let from_schema = schema::of_rows(&slots, active.description());
        let own = results.iter().find(|it| it.member_id == self.own_id && !self.is_state_replaced);
        match own {
            Some(pb::Ready { dry_run: Some(dry_run), rehearsal, .. }) => {
                Stage::Reported(Report { dry_run: dry_run.clone(), rehearsal: *rehearsal })
            }
            _ if results.iter().any(|it| it.member_id != self.own_id && it.refusal.is_empty()) => {
                Stage::Reported(Report::new(Status::Skipped, &machine, from_schema))
            }
            _ => Stage::Running(self.runner.start(machine, (view, from_schema), recent)),
        }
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
