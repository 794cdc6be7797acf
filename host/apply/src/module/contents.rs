//! Measures a module's private rows, timers, request IDs and gauges. It runs on one member, outside the log.
//!
//! The rows are read in bounded steps, each on the latest view, so the sums are not those of one
//! moment.

use std::ops::ControlFlow;
use std::sync::Arc;

use instar_runtime::{ComponentRegistry, QueryError};
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{StorageError, Tables, View};
use proto::after_prefix;
use proto::instar::v1::{ModuleContents, ModuleGauge};
use serde::Deserialize;

use super::commands::{REQUEST_BY_TIME, ROW, TIMER, prefix};
use super::conventions::Unanswered;
use super::{query, request_ids};
use crate::limits::{
    MODULE_GAUGE_NAME_BYTES, MODULE_GAUGES, MODULE_HOST_QUERY_FUEL, MODULE_REMOVED_BYTES,
};

/// The query in which a module publishes its gauges.
const GAUGES_QUERY: &str = "instar.gauges";
/// What one step reads.
const STEP_BYTES: usize = MODULE_REMOVED_BYTES;

#[derive(Deserialize)]
struct Gauge {
    name: String,
    #[serde(default)]
    item: String,
    value: i64,
}

/// Blocks while it reads all rows of the module. `time_ms` is the replicated time.
///
/// # Errors
/// A failure of this member.
pub fn measure_module(
    latest: &dyn Fn() -> Arc<View>,
    registry: &Arc<ComponentRegistry>,
    module: &str,
    time_ms: u64,
) -> Result<ModuleContents, QueryError> {
    let rows = sum(latest, &prefix(ROW, module))?;
    let timers = sum(latest, &prefix(TIMER, module))?;
    let (gauges, gauges_failure) = gauges(&latest(), registry, module, time_ms)?;
    Ok(ModuleContents {
        private_rows: rows.count,
        timers: timers.count,
        private_bytes: rows.bytes + timers.bytes,
        request_ids: sum(latest, &prefix(REQUEST_BY_TIME, module))?.count,
        request_id_bytes: request_ids::size(&*latest(), module)?,
        gauges,
        gauges_failure,
    })
}

#[derive(Default)]
struct Sum {
    count: u64,
    bytes: u64,
}

fn sum(latest: &dyn Fn() -> Arc<View>, prefix: &[u8]) -> Result<Sum, StorageError> {
    let end = after_prefix(prefix);
    let mut sum = Sum::default();
    let mut next = Some(prefix.to_vec());
    while let Some(start) = next.take() {
        let mut read_bytes = 0;
        latest().scan(HOST_TABLE, &start, &end, false, &mut |key, value| {
            if read_bytes >= STEP_BYTES {
                next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            read_bytes += key.len() + value.len();
            sum.count += 1;
            sum.bytes += (key.len() - prefix.len() + value.len()) as u64;
            ControlFlow::Continue(())
        })?;
    }
    Ok(sum)
}

/// Also returns why some are left out, or an empty text.
fn gauges(
    view: &Arc<View>,
    registry: &Arc<ComponentRegistry>,
    module: &str,
    time_ms: u64,
) -> Result<(Vec<ModuleGauge>, String), QueryError> {
    let module = match query::load(view, registry, module) {
        // A version 1 module has no queries, and would take one of the few instances that applying needs.
        Ok(module) if !module.is_version_1() => module,
        Ok(_) | Err(QueryError::Rejected(_)) => return Ok(Default::default()),
        Err(failure) => return Err(failure),
    };
    let fuel = MODULE_HOST_QUERY_FUEL;
    let published =
        query::ask(view, registry, &module.code, &module.prefixes, GAUGES_QUERY, time_ms, fuel)?;
    Ok(match published {
        Ok(published) => within_limits(published),
        Err(Unanswered::Fault(fault)) if fault.is_out_of_fuel() => (
            Vec::new(),
            format!("the query {GAUGES_QUERY} needs more than its {fuel} units of fuel"),
        ),
        Err(why) => (Vec::new(), format!("the query {GAUGES_QUERY} failed: {why}")),
    })
}

fn within_limits(published: Vec<Gauge>) -> (Vec<ModuleGauge>, String) {
    let count = published.len();
    let fits = |it: &Gauge| it.name.len().max(it.item.len()) <= MODULE_GAUGE_NAME_BYTES;
    let accepted = published.into_iter().filter(fits).take(MODULE_GAUGES);
    let accepted = Vec::from_iter(accepted.map(|Gauge { name, item, value }| ModuleGauge {
        name,
        item,
        value,
    }));
    let failure = match count - accepted.len() {
        0 => String::new(),
        left_out => format!(
            "{left_out} exceed the limits of {MODULE_GAUGES} gauges, and of {MODULE_GAUGE_NAME_BYTES} \
             bytes for a name or an item"
        ),
    };
    (accepted, failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_are_bounded_in_number_and_length() {
        let gauge = |length| Gauge { name: "n".into(), item: "x".repeat(length), value: 1 };
        let (accepted, failure) =
            within_limits((0..=MODULE_GAUGE_NAME_BYTES + 1).rev().map(gauge).collect());
        assert!(failure.contains("exceed the limits"), "{failure}");
        assert_eq!(
            (accepted.len(), accepted[0].item.len()),
            (MODULE_GAUGES, MODULE_GAUGE_NAME_BYTES)
        );
    }
}
