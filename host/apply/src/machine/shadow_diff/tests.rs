//! Tests with two machines that differ more often than a report has room for.

use std::sync::Arc;

use instar_runtime::{Cost, Entry, ReusableInstance};
use instar_storage::testing::scratch;
use instar_storage::{Overlay, State, TableKind, TableSpec, files};
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, PutResponse};
use proto::instar::kv::request::Kind;
use proto::mvccpb::KeyValue;

use super::*;
use crate::internal_request;

const KEYS: TableId = 1;
const BATCHES: u64 = limits::SHADOW_DIFFERENCES as u64 + 2;
const ENTRIES: u64 = 2;

/// One machine's result for every entry.
#[derive(Clone, Copy)]
struct Side {
    response: &'static str,
    event: &'static str,
    value: &'static str,
    digest: u128,
}

const ACTIVE: Side = Side { response: "old", event: "a", value: "old", digest: 1 };
const SHADOW: Side = Side { digest: 2, ..ACTIVE };

fn with_value(value: &'static str) -> KeyValue {
    KeyValue { value: value.into(), ..KeyValue::default() }
}

impl Side {
    fn outcomes(self) -> Vec<Outcome> {
        let response = PutResponse { header: None, prev_kv: Some(with_value(self.response)) };
        let outcome = |_| Outcome {
            response: Ok(response.encode_to_vec().into()),
            revision: 7,
            events: [RowRef { table: KEYS, key: Bytes::from_static(self.event.as_bytes()) }]
                .into_iter()
                .collect(),
            task_pending: false,
            digest: self.digest,
            fault: None,
            view: None,
            module_fuel: 0,
        };
        (0..ENTRIES).map(outcome).collect()
    }

    fn overlay(self, view: &Arc<View>) -> Overlay {
        let mut overlay = Overlay::new(view.clone());
        for number in 0..ENTRIES {
            let key = format!("row/{number}");
            overlay
                .put(KEYS, key.as_bytes(), &with_value(self.value).encode_to_vec())
                .expect("a table");
        }
        overlay
    }
}

fn machine() -> Description {
    let keys = TableSpec { id: KEYS, name: "key".to_owned(), kind: TableKind::Durable };
    let (name, version) = ("kv".to_owned(), "1".to_owned());
    Description { name, version, schema_version: 1, tables: vec![keys] }
}

fn compared(view: &Arc<View>, shadow: Side) -> Differences {
    let put = Some(PutRequest { key: "a".into(), ..PutRequest::default() });
    let command = internal_request(Kind::Etcd(InternalRaftRequest { put, ..Default::default() }));
    let entry = |index| Entry { index, time_ms: 0, command: command.clone() };
    let batch = ShadowBatch {
        view: view.clone(),
        commands: (0..ENTRIES).map(entry).collect(),
        outcomes: ACTIVE.outcomes(),
        writes: ACTIVE.overlay(view).into_writes(),
        cost: Cost::default(),
    };
    let (overlay, outcomes) = (shadow.overlay(view), shadow.outcomes());
    let (used_instance, cost) = (ReusableInstance::default(), Cost::default());
    compare(&machine(), &batch, Applied { overlay, outcomes, used_instance, cost })
}

#[test]
fn report_details_the_first_differences_and_counts_all() {
    let directory = scratch();
    let state = State::open(directory.path(), &files(), &machine().tables).expect("a state");
    let rows = ["old", "new"]
        .map(|it| format!("key \"row/0\" = {{value: {it:?}}}; key \"row/1\" = {{value: {it:?}}}"));
    let responses = ["old", "new"].map(|it| format!("answered {{prev_kv: {{value: {it:?}}}}}"));
    let response = Side { response: "new", ..SHADOW };
    // After different events, the rest of a batch is not compared.
    let events = Side { event: "b", ..SHADOW };
    let writes = Side { value: "new", ..SHADOW };
    for (part, shadow, expected, entries, batches) in [
        ("response", response, responses.each_ref().map(String::as_str), BATCHES * ENTRIES, 0),
        ("events", events, ["key \"a\"", "key \"b\""], BATCHES, 0),
        ("writes", writes, rows.each_ref().map(String::as_str), 0, BATCHES),
    ] {
        let mut report = pb::ShadowReport::default();
        for _ in 0..BATCHES {
            compared(&state.view(), shadow).add_to(&mut report);
        }
        assert_eq!((report.differing_entries, report.differing_batches), (entries, batches));
        assert_eq!(report.differences.len(), limits::SHADOW_DIFFERENCES, "{part}");
        for difference in &report.differences {
            assert_eq!(difference.part, part);
            assert_eq!([difference.active.as_str(), difference.shadow.as_str()], expected);
        }
    }
}
