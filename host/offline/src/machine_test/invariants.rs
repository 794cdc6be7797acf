//! What every state machine owes the host, whatever its rules are. Each check replays the workload.

use std::ops::ControlFlow;

use instar_apply::internal_request;
use instar_apply::machine::trial::load::Load;
use instar_apply::machine::trial::migration::Plan;
use instar_apply::machine::trial::requests::{IntoKind, Keys, txn};
use instar_apply::machine::trial::{Instances, Room, Trial};
use instar_apply::machine::{readable, shadow_diff, whole_state};
use instar_runtime::Entry;
use proto::etcdserverpb::request_op::Request::RequestPut;

use super::replica::{Failed, Machines, Replica};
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
/// Keys before and after all others, so that a migration pauses on both sides of the workload's.
const FILLERS: [(&str, usize); 2] = [("!!filler/", 550), ("~~filler/", 550)];

/// Replays the workload, and calls `inspect` at intervals.
fn at_intervals(
    machines: &Machines,
    workload: &Workload,
    mut inspect: impl FnMut(&mut Replica) -> Result<(), Failed>,
) -> Result<String, Failed> {
    let mut replica = Replica::new(machines)?;
    let mut applied = 0;
    for batch in workload.entries.chunks(INSPECTION_ENTRIES) {
        applied += replica.apply(&machines.tested, batch)?.len();
        inspect(&mut replica).map_err(|failed| failed.during(&format!("after entry {applied}")))?;
    }
    Ok(format!("{} states", applied.div_ceil(INSPECTION_ENTRIES)))
}

fn batching(machines: &Machines, workload: &Workload) -> Result<String, Failed> {
    let (machine, empty) = (&machines.tested, Replica::new(machines)?);
    let digests = Vec::from_iter(workload.outcomes.iter().map(|outcome| outcome.digest));
    for size in BATCH_SIZES {
        let found = Trial::new(&empty.view(), machine).find_state_in_memory(
            machine,
            (&workload.entries, &digests),
            Instances::Reused(size),
            &mut |_, _| ControlFlow::Continue(()),
        )?;
        let Some((at, reused)) = &found else { continue };
        let (entry, fresh) = (&workload.entries[*at], &workload.outcomes[*at]);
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
        replica.apply(writer, batch)?;
        let take_over = || {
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
    // The workload has a few thousand rows.
    let room = Room { memory_bytes: u64::MAX, directory: Default::default() };
    let Some(plan) =
        Plan::of(&Default::default(), machines.built_in.description(), &machines.tested, &room)
    else {
        return Ok("none is needed: it has the built-in schema".to_owned());
    };
    let unwatched = &mut |_, _| ControlFlow::Continue(());
    let states = at_intervals(machines, workload, |replica| {
        let (trial, _) = plan.measure(&replica.view(), unwatched)?;
        whole_state::check_rebuild(&plan.machine, trial.view(), unwatched)?;
        Ok(whole_state::check(&plan.machine, trial.view(), unwatched)?)
    })?;
    let mut replica = Replica::new(machines)?;
    for (index, (prefix, count)) in (1..).zip(FILLERS) {
        let puts =
            (0..count).map(|number| RequestPut(Keys(prefix).put(&number.to_string(), "filler")));
        let command = internal_request(txn(Vec::new(), puts.collect(), Vec::new()).into_kind());
        replica.apply_one(&machines.built_in, &Entry { index, time_ms: 0, command })?;
    }
    replica.apply(&machines.tested, &workload.entries[..INSPECTION_ENTRIES])?;
    let load = Load {
        trusted: machines.built_in.clone(),
        prefixes: workload.own_prefixes.clone(),
        recent: Vec::new(),
    };
    let steps = plan.measure(&replica.view(), unwatched)?.1.steps;
    Ok(format!("{states}\n{}", plan.try_under_load(&replica.view(), steps, &load, unwatched)?))
}
