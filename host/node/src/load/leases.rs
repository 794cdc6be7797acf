//! Which client was granted each lease on this member. The replicated state does not record that.
//!
//! When the table is full, it keeps a random sample, and weights each sampled lease by the number
//! of leases that it represents. The totals per client are then unbiased estimates.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use proto::instar::peer::LoadResponse as Part;
use proto::instar::v1::{TopRequest, TopRow, Usage};

use super::rows;
use crate::limits::LOAD_LEASES;

#[derive(Default)]
pub struct Leases(Mutex<BTreeMap<i64, Granted>>);

struct Granted {
    client: TopRow,
    /// The number of leases that it stands for.
    weight: u64,
    /// Whether the last check found it. Otherwise it is too new to count.
    is_confirmed: bool,
}

impl Leases {
    pub fn granted(&self, id: i64, client: TopRow) {
        let mut leases = self.0.lock();
        leases.insert(id, Granted { client, weight: 1, is_confirmed: false });
        if leases.len() <= LOAD_LEASES {
            return;
        }
        // Halve only the lightest, so that short-lived leases do not thin out the old ones.
        while leases.len() > LOAD_LEASES / 4 * 3 {
            let lightest = leases.values().map(|lease| lease.weight).min();
            leases.retain(|_, lease| {
                let is_lightest = Some(lease.weight) == lightest;
                lease.weight <<= u32::from(is_lightest);
                !is_lightest || rand::random()
            });
        }
    }

    pub fn ids(&self) -> Vec<i64> {
        self.0.lock().keys().copied().collect()
    }

    /// Records which leases still exist.
    pub fn checked(&self, exist: impl IntoIterator<Item = (i64, bool)>) {
        let mut leases = self.0.lock();
        for (id, exists) in exist {
            match leases.get_mut(&id) {
                Some(lease) if exists => lease.is_confirmed = true,
                _ => drop(leases.remove(&id)),
            }
        }
    }

    pub fn select(&self, request: &TopRequest) -> Part {
        let leases = self.0.lock();
        // A lease has no key of its own.
        let counted = leases.values().filter(|it| it.is_confirmed && request.prefix.is_empty());
        let inexact_level = counted.clone().any(|lease| lease.weight > 1).then_some(0);
        let row = |lease: &Granted| {
            let usage = Some(Usage { leases: lease.weight, ..Usage::default() });
            rows::select(request, TopRow { usage, ..lease.client.clone() })
        };
        Part { rows: counted.filter_map(row).collect(), inexact_level, ..Part::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimate's standard deviation is about 2 %.
    #[test]
    fn leaked_leases_are_estimated_among_short_lived_ones() {
        let leases = Leases::default();
        let is_leaked = |id: i64| id % 2 == 0;
        for id in 0..200_000 {
            let client = if is_leaked(id) { "leaks" } else { "revokes" }.to_owned();
            leases.granted(id, TopRow { client, ..TopRow::default() });
        }
        let (ids, request) = (leases.ids(), TopRequest::default());
        assert!(ids.len() <= LOAD_LEASES && leases.select(&request).rows.is_empty());
        leases.checked(ids.into_iter().map(|id| (id, is_leaked(id))));
        let (rows, total) = rows::finish(&request, leases.select(&request));
        assert!(matches!(&rows[..], [row] if row.client == "leaks" && row.is_estimate));
        assert!((80_000..120_000).contains(&total.leases), "{total:?}");
    }
}
