//! The checks of `machine test --from-backup`: `rebuild`, both machines' `check` and the migration, on
//! all rows of a restored backup.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_apply::machine::schema;
use instar_apply::machine::trial::Room;
use instar_apply::machine::trial::load::Load;
use instar_apply::machine::trial::migration::{Measured, Plan};
use instar_apply::machine::whole_state::{self, Progress, Unproven};
use instar_apply::{RecoveredState, as_activated};
use instar_config::Caches;
use instar_node::open_state;
use instar_runtime::Machine;
use instar_storage::{DataDir, Identity, TableKind, View};

use super::replica::Failed;
use super::{Checked, Line};
use crate::limits::DRY_RUN_MEMORY_BYTES;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

type Send<'a> = &'a mut dyn FnMut(Line) -> io::Result<()>;

/// Sends each result as soon as it is known.
pub(super) fn run(
    component: &[u8],
    data_dir: &Path,
    prefixes: &[String],
    send: Send<'_>,
) -> io::Result<()> {
    send(Line::Progress { phase: "data", done: 0, total: 0 })?;
    let (_data, recovered, machine) = match open(component, data_dir) {
        Ok(opened) => opened,
        Err(failed) => return send(Line::Checked(Checked::new("data", Err(failed)))),
    };
    let (active, slots) = (&recovered.running.machine, &recovered.running.slots);
    let view = recovered.state.view();
    send(Line::Checked(Checked::new("data", describe(active, &view))))?;
    let mut checks = Checks { send };
    let with_tables = view.with_tables(&machine.description().tables);
    checks.timed("data-active", |it| whole_state::check(active, &view, it))?;
    checks.timed("data-rebuild", |it| whole_state::check_rebuild(&machine, &with_tables, it))?;
    checks.timed("data-check", |it| whole_state::check(&machine, &with_tables, it))?;

    let room = Room { memory_bytes: DRY_RUN_MEMORY_BYTES, directory: data_dir.join("migrated") };
    let Some(plan) = Plan::of(slots, active.description(), &machine, &room) else {
        let detail = format!(
            "none is needed: the rows have its schema, {}",
            machine.description().schema_version
        );
        return (checks.send)(Line::Checked(Checked::new("data-migration", Ok(detail))));
    };
    let measure = |it: Progress<'_>| plan.measure(&view, it);
    let Some((trial, measured)) = checks.run("data-migration", measure, |(_, it), _| cost(it))?
    else {
        return Ok(());
    };
    checks.timed("migrated-rebuild", |it| {
        whole_state::check_rebuild(&plan.machine, trial.view(), it)
    })?;
    checks.timed("migrated-check", |it| whole_state::check(&plan.machine, trial.view(), it))?;
    drop(trial);
    let load = Load { trusted: active.clone(), prefixes: prefixes.to_vec(), recent: Vec::new() };
    let loaded = |it: Progress<'_>| plan.try_under_load(&view, measured.steps, &load, it);
    checks.run("migrated-requests", loaded, |counts, _| counts.to_string()).map(drop)
}

/// Also returns the machine, as it would run if it were activated.
fn open(component: &[u8], path: &Path) -> Result<(DataDir, RecoveredState, Machine), Failed> {
    // The directory has its own.
    let any = Identity { cluster_id: 0, member_id: 0, incarnation: [0; 16] };
    let data = DataDir::open(path, any)?;
    let recovered = open_state::open(&data, None, &Caches::default(), Default::default())?;
    if let Some((_, reason)) = &recovered.stall {
        return Err(Failed(format!("the backup's own state machine cannot start on it: {reason}")));
    }
    let loaded = recovered.machines.compile(component)?;
    let (active, slots) = (recovered.running.machine.description(), &recovered.running.slots);
    schema::check_description(slots, active, loaded.description())
        .map_err(|why| Failed(format!("it cannot replace the backup's state machine: {why}")))?;
    let machine = as_activated(slots, active, &loaded);
    Ok((data, recovered, machine))
}

fn describe(active: &Machine, view: &Arc<View>) -> Result<String, Failed> {
    let it = active.description();
    let durable = it.tables.iter().filter(|table| table.kind == TableKind::Durable);
    let rows = whole_state::count_rows(&**view, durable.map(|table| table.id))?;
    let revision = view.applied_state().revision;
    Ok(format!("{rows} rows at revision {revision}; {} {} is active", it.name, it.version))
}

fn cost(measured: &Measured) -> String {
    let Measured { steps, took, longest, written_bytes, growth_bytes, .. } = *measured;
    let mib = |bytes: f64| bytes / f64::from(1 << 20);
    format!(
        "{steps} steps, each one log entry; {took:.1?} of CPU time, at most {longest:.1?} in one step\n\
         it writes {:.1} MiB, and the rows grow by {:.1} MiB",
        mib(written_bytes as f64),
        mib(growth_bytes as f64)
    )
}

struct Checks<'a> {
    send: Send<'a>,
}

impl Checks<'_> {
    fn timed(
        &mut self,
        name: &'static str,
        check: impl FnOnce(Progress<'_>) -> Result<(), Unproven>,
    ) -> io::Result<()> {
        self.run(name, check, |(), took| format!("all rows, in {took:.1?}")).map(drop)
    }

    /// Sends the progress and the result of a check. Returns `None` if it has not passed.
    fn run<T>(
        &mut self,
        name: &'static str,
        check: impl FnOnce(Progress<'_>) -> Result<T, Unproven>,
        detail: impl FnOnce(&T, Duration) -> String,
    ) -> io::Result<Option<T>> {
        let started = Instant::now();
        let (mut due, mut sent) = (started, Ok(()));
        let result = check(&mut |done, total| {
            if Instant::now() >= due {
                sent = (self.send)(Line::Progress { phase: name, done, total });
                due = Instant::now() + PROGRESS_INTERVAL;
            }
            if sent.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        sent?;
        let described = result.as_ref().map(|it| detail(it, started.elapsed()));
        (self.send)(Line::Checked(Checked::new(name, described.map_err(Failed::from))))?;
        Ok(result.ok())
    }
}
