//! Measures what a module holds, outside the log: its rows, timers, request IDs and gauges.
//!
//! The rows are read in bounded steps, each on the latest view, so the sums are not those of one
//! moment.

use std::ops::ControlFlow;
use std::sync::Arc;

use instar_config::limits::{
    MODULE_GAUGE_NAME_BYTES, MODULE_GAUGES, MODULE_HOST_QUERY_FUEL, MODULE_REMOVED_BYTES,
};
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{StorageError, Tables, View};
use proto::after_prefix;
use proto::instar::v1::{ModuleContents, ModuleGauge};
use serde::Deserialize;

use super::commands::{REQUEST_BY_TIME, ROW, TIMER, prefix};
use super::{query, request_ids};
use crate::runtime::{ComponentRegistry, QueryError};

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
    Ok(ModuleContents {
        private_rows: rows.count,
        timers: timers.count,
        private_bytes: rows.bytes + timers.bytes,
        request_ids: sum(latest, &prefix(REQUEST_BY_TIME, module))?.count,
        request_id_bytes: request_ids::size(&*latest(), module)?,
        gauges: gauges(&latest(), registry, module, time_ms)?,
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

fn gauges(
    view: &Arc<View>,
    registry: &Arc<ComponentRegistry>,
    module: &str,
    time_ms: u64,
) -> Result<Vec<ModuleGauge>, QueryError> {
    let module = match query::load(view, registry, module) {
        // The instances of version 1 are few, and it has no queries.
        Ok(module) if !module.is_version_1() => module,
        Ok(_) | Err(QueryError::Rejected(_)) => return Ok(Vec::new()),
        Err(failure) => return Err(failure),
    };
    let fuel = MODULE_HOST_QUERY_FUEL;
    let published =
        query::ask(view, registry, &module.code, &module.prefixes, GAUGES_QUERY, time_ms, fuel)?;
    Ok(within_limits(published))
}

fn within_limits(published: Vec<Gauge>) -> Vec<ModuleGauge> {
    let fits = |it: &Gauge| it.name.len().max(it.item.len()) <= MODULE_GAUGE_NAME_BYTES;
    let accepted = published.into_iter().filter(fits).take(MODULE_GAUGES);
    accepted.map(|Gauge { name, item, value }| ModuleGauge { name, item, value }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_are_bounded_in_number_and_length() {
        let gauge = |length| Gauge { name: "n".into(), item: "x".repeat(length), value: 1 };
        let accepted = within_limits((0..=MODULE_GAUGE_NAME_BYTES + 1).rev().map(gauge).collect());
        assert_eq!(
            (accepted.len(), accepted[0].item.len()),
            (MODULE_GAUGES, MODULE_GAUGE_NAME_BYTES)
        );
    }
}
