//! The etcd metrics that only the state machine can compute.

use crate::mvcc::state::State;
use crate::tables::{CURRENT, Tables};

/// A Prometheus gauge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Figure {
    pub name: &'static str,
    pub help: &'static str,
    pub value: i64,
}

/// Returns the current gauges. Names and help texts match etcd's.
pub fn figures<T: Tables>(tables: &T) -> [Figure; 2] {
    [
        Figure {
            name: "etcd_debugging_mvcc_keys_total",
            help: "Total number of keys.",
            value: tables.count(CURRENT, &[], &[]) as i64,
        },
        Figure {
            name: "etcd_debugging_mvcc_compact_revision",
            help: "The revision of the last compaction in store.",
            value: State::read(tables).compacted,
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryTables;

    #[test]
    fn empty_store_has_no_keys_and_no_compaction() {
        let values = figures(&MemoryTables::with_page_rows(1)).map(|figure| figure.value);
        assert_eq!(values, [0, -1]);
    }
}
