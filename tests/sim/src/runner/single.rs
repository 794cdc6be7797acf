//! The process that simulates one seed.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::{Result, bail};

use super::child::{Job, REPORT_FILE, Report};
use crate::plan::Plan;
use crate::scenario;
use crate::world::trace::{Detail, Trace};
use crate::world::{TICKS, World};

/// Tasks run guests on this stack.
const STACK_BYTES: usize = 32 << 20;
/// A tick that takes this many seconds is in an endless loop, or has blocked the only thread. Most take
/// microseconds, but guests run in no simulated time, and the host may be busy.
const STUCK_SECONDS: u32 = 300;

pub fn run(job: Job, directory: &Path) -> Result<()> {
    // Paths are then the same in every run.
    env::set_current_dir(directory)?;
    // A timeline may have to wait for its reader.
    let is_watched = job.detail == Detail::Nothing;
    let (sender, reports) = mpsc::sync_channel(1);
    // A new thread has not drawn any randomness yet, such as the keys of its hash maps.
    thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        drop(sender.send(simulate(job)));
        // The destructors of thread-local values would expect a running world.
        loop {
            thread::park();
        }
    })?;
    let (mut ticks, mut stuck_seconds) = (0, 0);
    let report = loop {
        match reports.recv_timeout(Duration::from_secs(1)) {
            Ok(report) => break report,
            Err(RecvTimeoutError::Disconnected) => bail!("the simulator panicked"),
            Err(RecvTimeoutError::Timeout) => {}
        }
        let before = std::mem::replace(&mut ticks, TICKS.load(Ordering::Relaxed));
        stuck_seconds = if ticks == before && is_watched { stuck_seconds + 1 } else { 0 };
        if stuck_seconds == STUCK_SECONDS {
            let violation =
                Some(format!("tick {ticks} does not end: an endless loop or a deadlock"));
            break Report { violation, ..Report::default() };
        }
    };
    Ok(fs::write(REPORT_FILE, serde_json::to_vec(&report)?)?)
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
