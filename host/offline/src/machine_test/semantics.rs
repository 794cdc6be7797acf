//! Compares a state machine with the built-in one, which this project's tests compare with etcd.

use bytes::Bytes;
use instar_apply::machine::{readable, shadow_diff};
use instar_runtime::{Entry, Machine, Querier, QueryResponse, Rejection, Route};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::replica::{Failed, Machines, Replica, responded};
use super::scenarios::{self, INDICES_PER_STEP, Script, Step, TXN_OPERATIONS};

const LABELS: [&str; 2] = ["expected", "found"];
/// Invalid protobuf: a cut tag, a cut length, field 0, wire type 7, an overlong number, an open
/// group, and a put whose key is longer than the message.
const GARBAGE: [&[u8]; 7] = [
    b"\x80",
    b"\x0a\xff\xff\xff\xff\x0f",
    b"\x02\x00",
    b"\x0f",
    b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"\x0b",
    b"\x0a\x04\x22\x02\x0a\x7f",
];

/// A state machine on its own state.
struct Side<'a> {
    machine: &'a Machine,
    replica: Replica,
    reader: Querier,
}

impl<'a> Side<'a> {
    fn new(machines: &Machines, machine: &'a Machine) -> Result<Self, Failed> {
        Ok(Side { machine, replica: Replica::new(machines)?, reader: machine.reader() })
    }

    fn admit(&mut self, request: &[u8]) -> Result<Result<Route, Rejection>, Failed> {
        let admitted = responded(self.reader.admit(request, TXN_OPERATIONS));
        Ok(admitted.map_err(|failed| failed.on(request))?.map(|admission| admission.route))
    }

    fn query(&mut self, request: &[u8]) -> Result<Result<QueryResponse, Rejection>, Failed> {
        self.replica.query(&mut self.reader, request).map_err(|failed| failed.on(request))
    }

    fn maintain(&mut self, first_index: u64) -> Result<(), Failed> {
        for index in first_index..first_index + INDICES_PER_STEP {
            let Some(command) = self.reader.next_task(&self.replica.view())? else { return Ok(()) };
            self.replica.apply_one(self.machine, &entry(index, &command))?;
        }
        Err(Failed(format!("`next-task` still has work after {INDICES_PER_STEP} commands")))
    }
}

fn entry(index: u64, command: &Bytes) -> Entry {
    Entry { index, time_ms: index, command: command.clone() }
}

/// Runs a script on both state machines, and fails at the first difference.
pub fn compare(machines: &Machines, script: &Script) -> Result<String, Failed> {
    let mut built_in = Side::new(machines, &machines.built_in)?;
    let mut tested = Side::new(machines, &machines.tested)?;
    for (number, step) in (1..).zip(&script.steps) {
        let index = number * INDICES_PER_STEP;
        let compared = match step {
            Step::Request { request, is_rejected } => {
                match serve(&mut built_in, &mut tested, &entry(index, request)) {
                    Ok(was_rejected) if was_rejected != *is_rejected => {
                        Err(Failed("the built-in state machine fails too".to_owned()).on(request))
                    }
                    served => served.map(drop),
                }
            }
            Step::Query(request) => query(&mut built_in, &mut tested, request).map(drop),
            Step::Maintenance => built_in.maintain(index).and_then(|()| tested.maintain(index)),
        };
        compared.map_err(|failed| failed.during(&format!("step {number}")))?;
    }
    Ok(format!("{} steps", script.steps.len()))
}

/// Serves a request as a member does. Returns whether it was rejected.
fn serve(built_in: &mut Side<'_>, tested: &mut Side<'_>, entry: &Entry) -> Result<bool, Failed> {
    let request = &entry.command;
    let route = built_in.admit(request)?;
    let found = tested.admit(request)?;
    if route != found {
        let text = |route: &Result<Route, Rejection>| {
            route.as_ref().map_or_else(readable::rejection, |it| format!("routed as {it:?}"))
        };
        let what = "`admit` differs";
        return Err(Failed::differs(what, LABELS, text(&route), text(&found)).on(request));
    }
    if let Ok(Route::Read | Route::LocalRead) = route {
        return query(built_in, tested, request);
    }
    // This includes what `admit` rejects, because `apply` must not assume that it was called.
    let expected = built_in.replica.apply_one(built_in.machine, entry)?;
    let found = tested.replica.apply_one(tested.machine, entry)?;
    let parts = shadow_diff::parts(tested.machine.description(), request, &expected, &found);
    if let Some((part, expected, found)) = parts.into_iter().next() {
        let what = format!("difference in the {part}");
        return Err(Failed::differs(&what, LABELS, expected, found).on(request));
    }
    if expected.task_pending && !found.task_pending {
        let what =
            "the outcome lacks `task-pending`, so the leader would not finish the compaction";
        return Err(Failed(what.to_owned()).on(request));
    }
    Ok(route.is_err() || expected.response.is_err())
}

/// Compares the responses to a query and to its continuations. Returns whether it was rejected.
fn query(built_in: &mut Side<'_>, tested: &mut Side<'_>, first: &Bytes) -> Result<bool, Failed> {
    let mut request = first.clone();
    loop {
        let expected = built_in.query(&request)?;
        let found = tested.query(&request)?;
        if expected != found {
            let [expected, found] = [expected, found].map(|it| readable::reply(&request, &it));
            let what = "difference in the response";
            return Err(Failed::differs(what, LABELS, expected, found).on(&request));
        }
        match expected {
            Ok(QueryResponse { next: Some(next), .. }) => request = next,
            last => return Ok(last.is_err()),
        }
    }
}

/// Invalid protobuf must be rejected. A request with one changed byte only must not trap.
pub fn malformed(machines: &Machines, prefix: &str) -> Result<String, Failed> {
    let mut invalid: Vec<Bytes> = GARBAGE.map(Bytes::from_static).into();
    let mut changed = vec![Bytes::new()];
    let mut random = StdRng::seed_from_u64(1);
    for step in scenarios::all(prefix).into_iter().flat_map(|(_, script)| script.steps) {
        let (Step::Request { request, .. } | Step::Query(request)) = step else { continue };
        invalid.push(request.slice(..request.len() - 1));
        let mut bytes = request.to_vec();
        bytes[random.random_range(0..request.len())] = random.random();
        changed.push(bytes.into());
    }
    let mut tested = Side::new(machines, &machines.tested)?;
    for (number, request) in invalid.iter().chain(&changed).enumerate() {
        let with_bytes =
            |failed: Failed| Failed(format!("{}\nbytes: \"{}\"", failed.0, request.escape_ascii()));
        let accepted = accepted_by(&mut tested, &entry(number as u64 + 1, request));
        if let Some(export) = accepted.map_err(with_bytes)?
            && number < invalid.len()
        {
            return Err(with_bytes(Failed(format!("`{export}` accepts invalid protobuf"))));
        }
    }
    Ok(format!("{} requests", invalid.len() + changed.len()))
}

/// Passes a request to each export. Returns the first that does not reject it.
fn accepted_by(side: &mut Side<'_>, entry: &Entry) -> Result<Option<&'static str>, Failed> {
    let exports = [
        ("admit", side.admit(&entry.command)?.is_ok()),
        ("query", side.query(&entry.command)?.is_ok()),
        ("apply", side.replica.apply_one(side.machine, entry)?.response.is_ok()),
    ];
    Ok(exports.into_iter().find_map(|(export, is_accepted)| is_accepted.then_some(export)))
}
