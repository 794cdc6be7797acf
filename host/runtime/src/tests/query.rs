//! Queries: what they can see and do, and that they release their view.

use std::sync::Arc;

use super::{Replica, hostile};
use crate::{CallError, QueryError, QueryResponse, Route};

fn filled() -> Replica<'static> {
    let mut replica = Replica::new(hostile());
    replica.apply(&[b"pk1", b"pk2", b"pk3"]);
    replica
}

fn body(reply: Result<QueryResponse, QueryError>) -> Vec<u8> {
    reply.expect("a response").body.to_vec()
}

#[test]
fn query_sees_only_its_view() {
    let mut replica = filled();
    let mut reader = hostile().reader();
    let old = replica.view();
    replica.apply(&[b"dk2"]);
    let reply = reader.query(&old, b"gk2").expect("a response");
    assert_eq!((reply.revision, &reply.body[..]), (3, &2u64.to_le_bytes()[..]));
    let gone = reader.query(&replica.view(), b"gk2");
    assert!(matches!(gone, Err(QueryError::Rejected(it)) if it.code == 5));
    assert_eq!(body(reader.query(&replica.view(), b"ck")), 2u64.to_le_bytes());
}

#[test]
fn rows_are_appended_as_protobuf_fields() {
    let replica = filled();
    let mut reader = hostile().reader();
    let row = |number: u64| [&[0x82, 0x01, 8][..], &number.to_le_bytes()].concat();
    assert_eq!(body(reader.query(&replica.view(), b"rk3k1")), [row(3), row(1)].concat());
    for violation in [&b"rk3k"[..], b"rk9", b"0k1", b"1k1"] {
        let failed = reader.query(&replica.view(), violation);
        assert!(matches!(failed, Err(QueryError::Failed(CallError::Fault(_)))), "{violation:?}");
    }
}

#[test]
fn scan_respects_limit_and_reports_more() {
    let replica = filled();
    let mut reader = hostile().reader();
    let mut keys = |limit: u8, reverse: u8| {
        let body = body(reader.query(&replica.view(), &[b's', limit, reverse]));
        let (more, rows) = body.split_last().expect("a byte");
        // Each row: key length, `k` and a digit, value length, eight bytes.
        let keys: Vec<_> = rows.chunks(4 + 2 + 4 + 8).map(|row| row[5] - b'0').collect();
        (keys, *more == 1)
    };
    assert_eq!(keys(0, 0), (vec![1, 2, 3], false));
    assert_eq!(keys(3, 0), (vec![1, 2, 3], false));
    assert_eq!(keys(2, 0), (vec![1, 2], true));
    assert_eq!(keys(2, 1), (vec![3, 2], true));
}

#[test]
fn querier_survives_faults_and_releases_the_view() {
    let replica = filled();
    let mut reader = hostile().reader();
    let violations: [(&[u8], &str); 6] = [
        (b"l", "it did not end within its limit on computing"),
        (b"a", "it did not end within its limit on computing"),
        (b"w", "it wrote to its tables in a call that only reads"),
        (b"h\xff", "it asked for more memory than it may have"),
        (b"r\x01", "it named rows by keys of uneven length"),
        (b"?", "it panicked"),
    ];
    let view = replica.view();
    let holders = Arc::strong_count(&view);
    for (violation, reason) in violations {
        match reader.query(&view, violation) {
            Err(QueryError::Failed(CallError::Fault(fault))) => {
                assert_eq!(fault.to_string(), reason, "{violation:?}");
            }
            other => panic!("{violation:?}: {other:?}"),
        }
        assert_eq!(Arc::strong_count(&view), holders, "{violation:?}");
        assert_eq!(body(reader.query(&view, b"gk1")), 1u64.to_le_bytes());
        assert_eq!(Arc::strong_count(&view), holders);
    }
}

#[test]
fn rejected_query_discards_partial_response() {
    let replica = filled();
    let mut reader = hostile().reader();
    assert!(matches!(reader.query(&replica.view(), b"x"), Err(QueryError::Rejected(_))));
    assert_eq!(body(reader.query(&replica.view(), b"gk1")), 1u64.to_le_bytes());
}

#[test]
fn admit_faults_on_table_access_and_invalid_codes() {
    let mut reader = hostile().reader();
    let admission = reader.admit(b"q", 1).expect("an admission");
    assert_eq!((admission.route, admission.heavy), (Route::Read, true));
    assert!(matches!(reader.admit(b"?", 1), Err(QueryError::Rejected(it)) if it.code == 3));
    for violation in [b"w", b"!"] {
        assert!(matches!(reader.admit(violation, 1), Err(QueryError::Failed(_))), "{violation:?}");
    }
    // The configured limit reaches the guest: with a limit of 0, this command reads no table.
    assert_eq!(reader.admit(b"w", 0).expect("an admission").route, Route::Write);
}

#[test]
fn exported_metrics_are_validated() {
    let mut replica = filled();
    let mut reader = hostile().reader();
    let figures = reader.figures(&replica.view()).expect("a response");
    assert_eq!(
        figures.iter().map(|it| (&*it.name, it.value)).collect::<Vec<_>>(),
        [("rows_total", 3)]
    );
    replica.apply(&[b"pfigure"]);
    let failed = reader.figures(&replica.view());
    assert!(matches!(failed, Err(QueryError::Failed(CallError::Fault(_)))), "{failed:?}");
}

#[test]
fn next_task_is_passed_through() {
    let mut replica = filled();
    let mut reader = hostile().reader();
    assert_eq!(reader.next_task(&replica.view()).expect("a response"), None);
    replica.apply(&[b"ptask"]);
    let task = reader.next_task(&replica.view()).expect("a response").expect("a task");
    assert_eq!(task[..], 4u64.to_le_bytes());
}
