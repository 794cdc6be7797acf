//! A state machine with a table of its own, which each release builds on its own library.
//!
//! The table has the total size of all values. A put of `/total` is rejected with that number.

use guest_kv::custom::{Change, OwnTable, Put, Rules, Store, migrate_keys};
use guest_kv::tables::{Table, Tables};
use guest_kv::{KeyValue, Progress, Rejection};

const TOTALS: Table = 1000;

fn total(tables: &impl Tables) -> i64 {
    tables.get(TOTALS, b"bytes", |row| i64::from_be_bytes(row.try_into().unwrap())).unwrap_or(0)
}

fn add(tables: &mut impl Tables, bytes: i64) {
    tables.put(TOTALS, b"bytes", &(total(tables) + bytes).to_be_bytes());
}

struct Machine;

impl Rules for Machine {
    const VERSION: &str = "0.1.0+totals";
    const COMPACT_OUTCOMES: bool = true;
    const TABLES: &[OwnTable] = &[OwnTable { table: TOTALS, name: "totals" }];
    const SCHEMA: u32 = 1;

    fn check_put(store: &Store<'_, impl Tables>, put: &Put<'_>) -> Result<(), Rejection> {
        if put.key == b"/total" {
            return Err(Rejection::failed_precondition(total(store.tables()).to_string()));
        }
        Ok(())
    }

    fn migrate(tables: &mut impl Tables, _: u32, cursor: &[u8]) -> Result<Progress, String> {
        Ok(migrate_keys(tables, cursor, |tables, pair| add(tables, pair.value.len() as i64)))
    }

    fn on_change(tables: &mut impl Tables, change: &Change<'_>) {
        let bytes = |pair: Option<KeyValue<'_>>| pair.map_or(0, |it| it.value.len() as i64);
        add(tables, bytes(change.after) - bytes(change.before));
    }
}

guest_kv::export_machine!(Machine);
