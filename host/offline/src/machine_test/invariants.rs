//! What every state machine owes the host, whatever its rules are. Each check replays the workload.

use std::ops::ControlFlow;

use bytes::Bytes;
use instar_apply::machine::migration_trial::{self, Plan, Room};
use instar_apply::machine::{readable, shadow_diff, whole_state};

use super::replica::{Failed, Instance, Machines, Replica};
use super::workload::Workload;

type Check = fn(&Machines, &Workload) -> Result<String, Failed>;

pub const ALL: [(&str, Check); 6] = [
    ("batching", batching),
    ("query-memory", query_memory),
    ("rebuild", rebuild),
    ("self-check", self_check),
    ("rollback", rollback),
    ("migration", migration),
];

/// The entries between two inspections of the state.
const INSPECTION_ENTRIES: usize = 40;
/// The batch sizes of the replays. The host decides how many entries a call gets.
const BATCH_SIZES: [usize; 3] = [1, 7, usize::MAX];

/// Replays the workload, and calls `inspect` at intervals.
fn at_intervals(
    machines: &Machines,
    workload: &Workload,
    mut inspect: impl FnMut(&mut Replica) -> Result<(), Failed>,
) -> Result<String, Failed> {
    let mut replica = Replica::new(machines)?;
    let mut applied = 0;
    for batch in workload.entries.chunks(INSPECTION_ENTRIES) {
        applied += replica.apply(&machines.tested, batch, Instance::Fresh)?.len();
        inspect(&mut replica).map_err(|failed| failed.during(&format!("after entry {applied}")))?;
    }
    Ok(format!("{} states", applied.div_ceil(INSPECTION_ENTRIES)))
}

fn batching(machines: &Machines, workload: &Workload) -> Result<String, Failed> {
    for size in BATCH_SIZES {
        let mut replica = Replica::new(machines)?;
        let mut outcomes = Vec::new();
        for batch in workload.entries.chunks(size) {
            outcomes.extend(replica.apply(&machines.tested, batch, Instance::Reused)?);
        }
        let mut sides = workload.entries.iter().zip(workload.outcomes.iter().zip(&outcomes));
        let Some((entry, (fresh, reused))) = sides.find(|(_, (a, b))| a.digest != b.digest) else {
            continue;
        };
        let what = |part| {
            let index = entry.index;
            format!("it keeps state in memory, which changes the {part} of entry {index}")
        };
        let parts =
            shadow_diff::parts(machines.tested.description(), &entry.command, fresh, reused);
        let failed = match parts.into_iter().next() {
            Some((part, fresh, reused)) => {
                Failed::differs(&what(part), ["fresh instance", "reused instance"], fresh, reused)
            }
            None => Failed(what("written rows")),
        };
        return Err(failed.on(&entry.command));
    }
    Ok(format!("{} replays in reused instances", BATCH_SIZES.len()))
}

fn query_memory(machines: &Machines, workload: &Workload) -> Result<String, Failed> {
    let mut reader = machines.tested.reader();
    at_intervals(machines, workload, |replica| {
        for query in &workload.queries {
            let fresh = replica.query(&mut machines.tested.reader(), query);
            let fresh = fresh.map_err(|failed| failed.on(query))?;
            let reused = replica.query(&mut reader, query).map_err(|failed| failed.on(query))?;
            if fresh != reused {
                let [fresh, reused] = [fresh, reused].map(|it| readable::reply(query, &it));
                let what = "a response depends on the instance's memory";
                let labels = ["fresh instance", "reused instance"];
                return Err(Failed::differs(what, labels, fresh, reused).on(query));
            }
        }
        Ok(())
    })
}

fn rebuild(machines: &Machines, workload: &Workload) -> Result<String, Failed> {
    at_intervals(machines, workload, |replica| replica.restart(&machines.tested))
}

/// The exports with which a member inspects its state.
fn self_check(machines: &Machines, workload: &Workload) -> Result<String, Failed> {
    at_intervals(machines, workload, |replica| {
        let machine = &machines.tested;
        let view = replica.view();
        whole_state::check(machine, &view, &mut |_, _| ControlFlow::Continue(()))?;
        let figures = machine.reader().figures(&view);
        figures.map(drop).map_err(|error| Failed::from(error).during("`figures`"))
    })
}

/// The two state machines take turns, as after an activation and a rollback. Each must be able to
/// check, read and rebuild what the other has written.
fn rollback(machines: &Machines, workload: &Workload) -> Result<String, Failed> {
    let mut replica = Replica::new(machines)?;
    let rolled_back = (&machines.tested, &machines.built_in, "the built-in state machine");
    let activated = (&machines.built_in, &machines.tested, "this state machine");
    let batches = workload.entries.chunks(INSPECTION_ENTRIES);
    let switches = batches.len();
    for (batch, (writer, successor, name)) in batches.zip([rolled_back, activated].iter().cycle()) {
        replica.apply(writer, batch, Instance::Fresh)?;
        let mut take_over = || {
            whole_state::check(successor, &replica.view(), &mut |_, _| ControlFlow::Continue(()))?;
            let mut reader = successor.reader();
            for query in &workload.queries {
                drop(replica.query(&mut reader, query).map_err(|failed| failed.on(query))?);
            }
            replica.restart(successor)
        };
        take_over().map_err(|failed: Failed| failed.during(&format!("{name} cannot take over")))?;
    }
    Ok(format!("{switches} switches"))
}

fn migration(machines: &Machines, workload: &Workload) -> Result<String, Failed> {
    let from_schema = machines.built_in.description().schema_version;
    if machines.tested.description().schema_version == from_schema {
        return Ok("none is needed: it has the built-in schema".to_owned());
    }
    let machine = &machines.tested.with_locked(Vec::new());
    let plan = Plan { machine, from_schema, cursor: Bytes::new() };
    // The workload has a few hundred rows.
    let room = Room { memory_bytes: u64::MAX, directory: Default::default() };
    at_intervals(machines, workload, |replica| {
        let unwatched = &mut |_, _| ControlFlow::Continue(());
        let trial = migration_trial::run(&plan, &replica.view(), &room, unwatched)?;
        whole_state::check_rebuild(machine, &trial.view, unwatched)?;
        Ok(whole_state::check(machine, &trial.view, unwatched)?)
    })
}
