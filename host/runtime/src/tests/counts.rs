//! Counts at past revisions, from storage through the host to the KV component.

use prost::Message;
use proto::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, RangeRequest, RangeResponse};

use super::requests::{encoded, put_of};
use super::{Replica, kv};
use crate::{PER_ROW_READ, QueryError, QueryResponse};

const KEYS: u64 = 3_000;
const BATCHES: u64 = 100;
const BATCH_ENTRIES: u64 = 6;

fn key(number: u64) -> String {
    format!("/pods/{number:06}")
}

fn delete(number: u64) -> Vec<u8> {
    let delete_range = Some(DeleteRangeRequest { key: key(number).into(), ..Default::default() });
    encoded(InternalRaftRequest { delete_range, ..Default::default() })
}

/// A store whose keys have changed in many batches, and the count at each revision since it was
/// filled.
fn busy() -> (Replica<'static>, Vec<(u64, u64)>) {
    let mut replica = Replica::new(kv());
    replica.apply(&(0..KEYS).map(|number| put_of(&key(number), 1)).collect::<Vec<_>>());
    let mut counts = vec![(replica.revision, KEYS)];
    for batch in 0..BATCHES {
        let numbers = batch * BATCH_ENTRIES..(batch + 1) * BATCH_ENTRIES;
        let (commands, changes): (Vec<_>, Vec<i64>) = numbers
            .map(|number| match number % 3 {
                0 => (delete(number), -1),
                _ => (put_of(&key(KEYS + number), 1), 1),
            })
            .unzip();
        for (outcome, change) in replica.apply(&commands).iter().zip(changes) {
            let count = counts[counts.len() - 1].1.saturating_add_signed(change);
            counts.push((outcome.revision, count));
        }
    }
    (replica, counts)
}

fn count_at(revision: u64) -> Vec<u8> {
    let (key, range_end, revision) = ("/pods/".into(), "/pods0".into(), revision as i64);
    let range = RangeRequest { key, range_end, revision, count_only: true, ..Default::default() };
    encoded(InternalRaftRequest { range: Some(range), ..Default::default() })
}

fn count_and_fuel(reply: Result<(QueryResponse, u64), QueryError>) -> (u64, u64) {
    let (response, fuel) = reply.expect("a response");
    (RangeResponse::decode(response.body).expect("a RangeResponse").count as u64, fuel)
}

#[test]
fn count_at_a_recent_revision_costs_a_few_rows() {
    let (replica, counts) = busy();
    for (revision, expected) in counts {
        let reply = kv().reader().query_within(&replica.view(), &count_at(revision), u64::MAX);
        let (count, fuel) = count_and_fuel(reply);
        assert_eq!(count, expected, "at revision {revision}");
        assert!(fuel < 100 * PER_ROW_READ, "{fuel} units of fuel at revision {revision}");
    }
}

/// A member that has rebuilt its index knows no past counts. Its responses are the same, and so is
/// the fuel that a module is charged.
#[test]
fn responses_and_module_fuel_do_not_depend_on_what_a_member_remembers() {
    let (mut replica, counts) = busy();
    let remembering = replica.view();
    replica.forget_derived();
    replica.rebuild().expect("a rebuild");
    for &(revision, expected) in counts.iter().step_by(100) {
        let request = count_at(revision);
        let reply = kv().reader().query_within(&replica.view(), &request, u64::MAX);
        assert_eq!(count_and_fuel(reply).0, expected, "at revision {revision}");
        let [one, other] = [&remembering, &replica.view()].map(|view| {
            count_and_fuel(kv().reader().query_for_module(view, &request, u64::MAX, usize::MAX))
        });
        assert_eq!((one.0, one), (expected, other), "at revision {revision}");
    }
}
