//! The process that simulates one seed.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::{env, fs, thread};

use anyhow::{Result, anyhow};

use super::child::{Job, REPORT_FILE, Report};
use crate::plan::Plan;
use crate::scenario;
use crate::world::World;
use crate::world::trace::{Detail, Trace};

/// Tasks run guests on this stack.
const STACK_BYTES: usize = 32 << 20;

pub fn run(job: Job, directory: &Path) -> Result<()> {
    // Paths are then the same in every run.
    env::set_current_dir(directory)?;
    // A new thread has not drawn any randomness yet, such as the keys of its hash maps.
    let simulation = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        let report = serde_json::to_vec(&simulate(job))?;
        fs::write(REPORT_FILE, report)?;
        // The destructors of thread-local values would expect a running world.
        std::process::exit(0)
    })?;
    simulation.join().map_err(|_| anyhow!("the simulator panicked"))?
}

fn simulate(job: Job) -> Report {
    let plan = Plan::new(job.seed, job.cache);
    if job.detail > Detail::Nothing {
        println!("{plan}\n");
    }
    let world = World::create(plan, job.bug, Trace::new(job.detail));
    let recovery = Rc::new(Cell::default());
    let measured = recovery.clone();
    let result = world.run(async move {
        match scenario::run().await {
            Ok(took) => measured.set(took),
            Err(error) => world.violate(format_args!("{error:#}")),
        }
    });
    Report {
        violation: result.err(),
        digest: world.trace.digest(),
        simulated: world.now(),
        recovery: recovery.get(),
        peak_heap_bytes: world.members.iter().map(|it| it.peak_heap_bytes.get()).max().unwrap_or(0),
        rare_paths: world.reached.take().iter().map(|path| format!("{path:?}")).collect(),
        counts: world.counts.take(),
    }
}
