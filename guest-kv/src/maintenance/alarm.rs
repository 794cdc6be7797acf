//! Alarms (server/etcdserver/api/v3alarm) and the requests they block (server/etcdserver/apply:
//! capped.go, corrupt.go).
//!
//! The `alarm` table matches etcd's bucket: each key is a marshalled AlarmMember and each value is
//! empty. The state row caches which alarm types are active, so other requests never read this
//! table.

use std::ops::ControlFlow;

use crate::mvcc::state::{Raised, State};
use crate::rejection::Rejection;
use crate::tables::{ALARM, Tables, corrupt, scan_all};
use crate::wire::request::{
    ALARM_CORRUPT, ALARM_NO_SPACE, ALARM_NONE, Alarm, AlarmAction, Request,
};
use crate::wire::{self, Content, Fields};

/// Rows per scan. Each member has only a few alarms.
const PAGE_ROWS: u32 = 100;

const MEMBER_ID_FIELD: u32 = 1;
const KIND_FIELD: u32 = 2;
/// `alarms` of an AlarmResponse.
const ALARMS_FIELD: u32 = 2;

/// Computes the active alarm types from the `alarm` table.
pub fn active<T: Tables>(tables: &T) -> Raised {
    let mut raised = Raised::default();
    visit(tables, &mut |_, kind| match kind {
        ALARM_NO_SPACE => raised.no_space = true,
        ALARM_CORRUPT => raised.corrupt = true,
        _ => {}
    });
    raised
}

/// Rejects a command that an active alarm blocks. Reads are not affected, nor are compaction steps,
/// which only finish an earlier compaction.
pub fn check(state: &State, request: &Request<'_>) -> Result<(), Rejection> {
    let effect = match request {
        Request::Put(_) | Request::LeaseGrant(_) => Effect { writes: true, grows: true },
        Request::Txn(txns) => Effect { writes: true, grows: txns.has_put() },
        // Expiry counts as a revoke: an expired lease stays until the CORRUPT alarm is disarmed.
        Request::DeleteRange(_)
        | Request::Compaction(_)
        | Request::LeaseRevoke(_)
        | Request::LeaseExpiry(_) => Effect { writes: true, grows: false },
        _ => Effect { writes: false, grows: false },
    };
    match state.raised {
        Raised { corrupt: true, .. } if effect.writes => Err(Rejection::corrupt_cluster()),
        Raised { no_space: true, .. } if effect.grows => Err(Rejection::no_space()),
        _ => Ok(()),
    }
}

/// How a request affects the store.
struct Effect {
    writes: bool,
    /// Whether the store may grow.
    grows: bool,
}

/// Executes an AlarmRequest. Returns the response body and the new state.
///
/// As in etcd, activating an active alarm returns it again, and deactivating an inactive one does
/// nothing.
pub fn execute<T: Tables>(
    tables: &mut T,
    state: State,
    alarm: &Alarm,
) -> Result<(Vec<u8>, State), Rejection> {
    let row = row(alarm);
    let is_raised = |tables: &T| !row.is_empty() && tables.get(ALARM, &row, |_| ()).is_some();
    let mut body = Vec::new();
    match alarm.action {
        AlarmAction::Get => return Ok((list(tables, alarm.kind), state)),
        AlarmAction::Activate if alarm.kind == ALARM_NONE => {}
        AlarmAction::Activate => {
            tables.put(ALARM, &row, &[]);
            wire::put_message(&mut body, ALARMS_FIELD, &row);
        }
        AlarmAction::Deactivate if is_raised(tables) => {
            tables.delete(ALARM, &row);
            wire::put_message(&mut body, ALARMS_FIELD, &row);
        }
        AlarmAction::Deactivate => {}
        AlarmAction::Unknown => return Err(Rejection::unknown_alarm_action()),
    }
    let state = State { raised: active(tables), ..state };
    state.write(tables);
    Ok((body, state))
}

/// Returns the body of an AlarmResponse with the alarms of one type, or all alarms for
/// `ALARM_NONE`.
pub fn list<T: Tables>(tables: &T, kind: i32) -> Vec<u8> {
    let mut body = Vec::new();
    visit(tables, &mut |row, of_kind| {
        if kind == ALARM_NONE || kind == of_kind {
            wire::put_message(&mut body, ALARMS_FIELD, row);
        }
    });
    body
}

/// Encodes the table key of an alarm, an AlarmMember.
fn row(alarm: &Alarm) -> Vec<u8> {
    let mut row = Vec::new();
    wire::put_int64(&mut row, MEMBER_ID_FIELD, alarm.member_id);
    wire::put_int64(&mut row, KIND_FIELD, i64::from(alarm.kind));
    row
}

/// Whether `key` decodes as an AlarmMember.
pub fn is_row(key: &[u8]) -> bool {
    let mut fields = Fields::new(key);
    loop {
        match fields.next() {
            Ok(Some(_)) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

/// Calls `visitor` with the key and alarm type of each row.
fn visit<T: Tables>(tables: &T, visitor: &mut dyn FnMut(&[u8], i32)) {
    let _ = scan_all(tables, ALARM, &[], &[], PAGE_ROWS, &mut |row, _| {
        let mut kind = ALARM_NONE;
        let mut fields = Fields::new(row);
        loop {
            match fields.next() {
                Ok(Some((KIND_FIELD, Content::Varint(number)))) => kind = number as i32,
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => corrupt("invalid key in the alarm table"),
            }
        }
        visitor(row, kind);
        ControlFlow::Continue(())
    });
}
