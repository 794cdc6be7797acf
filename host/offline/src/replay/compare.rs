//! Compares a state machine with the one that was active, on an archive's entries, for
//! `machine test --from-archive`.
//!
//! Both machines apply each entry to the state that the cluster had before that entry, so one difference does not
//! affect later entries. They get a client's request as it was sent, without the writes that modules added. Module
//! calls and timers are counted as skipped, and so are the entries during an earlier migration.
//!
//! If the new machine has a schema migration, that then runs on the final state, with the most recent requests.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Instant;
use std::{fs, io, slice};

use instar_apply::Replay;
use instar_apply::entries::{command_of, commands_of, kind_of};
use instar_apply::machine::load;
use instar_apply::machine::schema::{Incompatible, check_description};
use instar_apply::machine::shadow::{Comparison, ShadowBatch};
use instar_apply::machine::trial::load::Load;
use instar_apply::machine::trial::migration::Plan;
use instar_apply::machine::trial::recent::RecentRequests;
use instar_apply::machine::trial::{Room, Trial};
use instar_archive::job::Compared;
use instar_archive::{Catalog, PlanError, Target};
use instar_raft::types::Entry;
use instar_runtime::Machine;
use prost::Message;
use proto::instar::log::host_command::Kind;
use proto::instar::v1::ShadowReport;

use super::replayer::{ReplayError, Replayer};
use crate::limits::DRY_RUN_MEMORY_BYTES;

pub fn run(
    replayer: &mut Replayer<'_>,
    catalog: &Catalog,
    component: &Path,
    since_ms: u64,
) -> Result<Compared, ReplayError> {
    let started = Instant::now();
    let (_, history) = catalog.history_with(Target::Latest).map_err(|it| replayer.explain(it))?;
    let (ranges, end) = (history.ranges(), history.last_point());
    let range = ranges.iter().rfind(|range| Some(range.summary.end) == end);
    let range = range.ok_or_else(|| replayer.explain(PlanError::Empty))?;
    let base = range.bases.iter().rfind(|base| base.end.time_ms <= since_ms);
    let late_start_ms = base.is_none().then_some(range.summary.start.time_ms);
    let base = base.unwrap_or(&range.bases[0]);
    let segments = range.segments.iter().filter(|it| it.end.index > base.end.index);
    replayer.expect(segments.clone().chain([base]));
    let mut loaded = replayer.load(base, Vec::new())?;
    let machine = loaded.replay.machines().compile(&fs::read(component)?)?;
    let mut run = Run {
        machine,
        comparison: Comparison::default(),
        report: Default::default(),
        recent: RecentRequests::default(),
    };
    let mut has_begun = false;
    for segment in segments {
        replayer.apply(segment, &mut loaded.replay, |_, replay, entry| {
            // The entries of the first release have no time.
            let stamp_ms = command_of(&entry).map(|it| it.wall_time_ms);
            let time_ms = stamp_ms.map(|it| if it == 0 { segment.end.time_ms } else { it });
            has_begun |= time_ms >= Some(since_ms);
            if has_begun && run.report.aborted.is_empty() {
                run.compare(replay, &entry)?;
            }
            Ok(replay.push(entry)?)
        })?;
        if !run.report.aborted.is_empty() {
            break;
        }
    }
    let directory = loaded.data.files().join("migrated");
    let migration =
        run.migrate(&mut loaded.replay, &Room { memory_bytes: DRY_RUN_MEMORY_BYTES, directory })?;
    let mut report = run.report;
    (report.finished, report.elapsed_ms) = (true, started.elapsed().as_millis() as u64);
    Ok(Compared { report: report.encode_to_vec(), late_start_ms, migration })
}

struct Run {
    machine: Machine,
    comparison: Comparison,
    report: ShadowReport,
    recent: RecentRequests,
}

impl Run {
    /// Says what has run during and after the machine's migration, or why that failed. `None` if it has none.
    fn migrate(
        &self,
        replay: &mut Replay,
        room: &Room,
    ) -> io::Result<Option<Result<String, String>>> {
        let (view, active) = (replay.view()?, replay.machines().active());
        let slots = instar_apply::slots(&*view).map_err(io::Error::other)?;
        let machine = instar_apply::as_activated(&slots, active.description(), &self.machine);
        let Some(plan) = Plan::of(&slots, active.description(), &machine, room) else {
            return Ok(None);
        };
        if let Err(why) = check_description(&slots, active.description(), machine.description()) {
            return Ok(Some(Err(format!("it cannot take over at the end of the archive: {why}"))));
        }
        let load = Load { trusted: active, prefixes: Vec::new(), recent: self.recent.to_repeat() };
        let unwatched = &mut |_, _| ControlFlow::Continue(());
        let steps = plan.measure(&view, unwatched).map(|(_, measured)| measured.steps);
        Ok(Some(
            match steps.and_then(|steps| plan.try_under_load(&view, steps, &load, unwatched)) {
                Ok(counts) => Ok(counts.to_string()),
                Err(unproven) => Err(unproven.to_string()),
            },
        ))
    }

    /// Compares the machines on the entry that the replay applies next.
    fn compare(&mut self, replay: &mut Replay, entry: &Entry) -> io::Result<()> {
        let Some(command) = command_of(entry) else { return Ok(()) };
        if command.for_host {
            let is_module =
                matches!(kind_of(command), Some(Kind::CallModule(_) | Kind::FireTimer(_)));
            self.report.skipped_entries += u64::from(is_module);
            return Ok(());
        }
        let (view, active) = (replay.view()?, replay.machines().active());
        let slots = instar_apply::slots(&*view).map_err(io::Error::other)?;
        match check_description(&slots, active.description(), self.machine.description()) {
            Ok(()) => {}
            // No later schema could have been active then.
            Err(Incompatible::MigrationInProgress { .. }) => {
                self.report.skipped_entries += 1;
                return Ok(());
            }
            Err(why) => {
                self.report.aborted =
                    format!("it cannot take over at entry {}: {why}", entry.log_id.index);
                return Ok(());
            }
        }
        let machine = instar_apply::as_activated(&slots, active.description(), &self.machine);
        let state = view.applied_state();
        let commands = commands_of(slice::from_ref(entry), state.time_ms);
        let trial = Trial::new(&view, &active);
        let applied = if let ([entry], true) = (&commands[..], slots.on_probation) {
            // The cluster's result is the previous machine's if this entry caused a rollback.
            let previous = load::obtain(&*view, replay.machines(), &slots.previous);
            let previous =
                previous.and_then(|it| load::runnable(&slots, &it)).map_err(io::Error::other)?;
            let checks_rows = active.environment().rules().guards_probation;
            trial
                .run_on_probation((&active, &previous), checks_rows, entry)
                .map_err(io::Error::other)?
                .0
        } else {
            trial.run(&active, Default::default(), &commands).map_err(io::Error::other)?
        };
        if applied.outcomes.iter().all(|outcome| outcome.fault.is_none()) {
            self.recent.push(command.request.clone());
        }
        let (outcomes, writes) = (applied.outcomes, applied.overlay.into_writes());
        let batch = ShadowBatch { view, commands, outcomes, writes, cost: applied.cost };
        // After a break, the report says why.
        let _ = self.comparison.add(&machine, &batch, || true, || &mut self.report);
        Ok(())
    }
}
