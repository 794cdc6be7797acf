//! Each module's stored data and activity on this member, for `module list` and the metrics.
//!
//! A measurement reads all private rows. It therefore runs only on request, one at a time, with pauses that limit
//! it to 5 % of one thread. A request that would have to wait long gets the previous result.

use std::collections::BTreeMap;
use std::time::Duration;

use instar_runtime::QueryError;
use proto::instar::v1::ModuleUsage;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep_until, timeout};

use super::shared::Shared;
use super::support::blocking;
use crate::error::RequestError;

/// How long a request waits for a new measurement.
const WAIT: Duration = Duration::from_millis(500);
/// The pause after a measurement, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 19;

/// The usage of each module that has been activated, by name.
pub(crate) async fn usage(shared: &Shared) -> Result<BTreeMap<String, ModuleUsage>, RequestError> {
    let slots = instar_apply::module_slots(&*shared.views.latest());
    let slots = slots.map_err(|error| shared.storage_error(&error))?;
    if slots.is_empty() {
        return Ok(BTreeMap::new());
    }
    let names = Vec::from_iter(slots.into_iter().map(|slot| slot.name));
    let mut latest = shared.module_meter.latest.subscribe();
    if let Ok(turn) = shared.module_meter.turn.clone().try_lock_owned() {
        tokio::spawn(measure(shared.clone(), names.clone(), turn));
    }
    // After the timeout, the previous result is used.
    drop(timeout(WAIT, latest.changed()).await);
    let contents = latest.borrow();
    let telemetry = shared.machines.telemetry();
    let usage = |name: String| {
        let usage = ModuleUsage {
            contents: contents.get(&name).cloned(),
            waiting_calls: shared.node.waiters.waiting(&name),
            procedures: telemetry.procedures(&name),
        };
        (name, usage)
    };
    Ok(names.into_iter().map(usage).collect())
}

async fn measure(shared: Shared, names: Vec<String>, mut turn: OwnedMutexGuard<Option<Instant>>) {
    if let Some(earliest) = *turn {
        sleep_until(earliest).await;
    }
    let started = Instant::now();
    let views = shared.views.clone();
    let registry = shared.machines.clone();
    let time_ms = shared.node.raft.time_ms();
    let one = move |name: String| {
        let contents = instar_apply::measure_module(&|| views.latest(), &registry, &name, time_ms)?;
        Ok::<_, QueryError>((name, contents))
    };
    let measured = blocking(move || names.into_iter().map(one).collect::<Result<_, _>>()).await;
    *turn = Some(Instant::now() + started.elapsed() * PAUSE_FACTOR);
    drop(turn);
    match measured.and_then(|measured| measured.map_err(|error| shared.query_error(error))) {
        Ok(contents) => drop(shared.module_meter.latest.send_replace(contents)),
        Err(error) => tracing::warn!(%error, "cannot measure the modules"),
    }
}
