//! Runs compiled state machines: the built-in one for each form of the WIT interface, and one that
//! faults on request. Each batch and each query gets a fresh instance.

use std::slice;

use instar_runtime::{CallError, Entry, Machine, QueryError, Runtime};
use instar_storage::{AppliedState, State};
use prost::Message;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv;

use super::{BUDGETS, Guests, RELEASED, Released, empty_state, hash, least_fuel, query_runs_out};
use crate::entries::commands_of;
use crate::tests::fake_log::Log;
use crate::tests::range;

struct Run<'a> {
    released: Released,
    name: &'a str,
    machine: Machine,
    state: State,
    log: Log,
    results: &'a mut Vec<String>,
}

impl Run<'_> {
    /// Applies the entries that `append` adds as one batch.
    fn apply(&mut self, about: &str, append: impl FnOnce(&mut Log) -> u64) {
        let first = self.log.last_index() + 1;
        let last = append(&mut self.log);
        self.apply_entries(about, &commands_of(&self.log.entries(first, last), 0));
    }

    fn apply_bytes(&mut self, command: &[u8]) {
        let entry = Entry { index: 1, time_ms: 0, command: command.to_vec().into() };
        self.apply_entries(&command.escape_ascii().to_string(), slice::from_ref(&entry));
    }

    fn apply_entries(&mut self, about: &str, entries: &[Entry]) {
        let before = self.state.view().applied_state().revision;
        let applied = self.machine.apply(self.state.overlay(), before, entries);
        let applied = applied.expect("no local failure");
        let last = applied.outcomes.last().expect("an outcome");
        let result = self.released.outcome(last, applied.cost.fuel);
        self.results.push(format!("{} apply {about}: {result}", self.name));
        let applied_state = AppliedState { revision: last.revision, ..AppliedState::default() };
        self.state.commit(applied.overlay.into_writes(), applied_state).expect("a commit");
    }

    fn query(&mut self, about: &str, request: &[u8]) {
        let limit = BUDGETS.query.fuel;
        let view = self.state.view();
        let runs_out = |fuel| query_runs_out(&self.machine, &self.state, request, fuel);
        let least = || format!("least={}", least_fuel(limit, runs_out));
        let result = match self.machine.reader().query_for_module(&view, request, limit, 1 << 22) {
            Ok((response, fuel)) => format!("ok fuel={fuel} {} {}", least(), hash(&response.body)),
            Err(QueryError::Rejected(it)) => format!("rejected={} {}", it.code, least()),
            Err(QueryError::Failed(CallError::Fault(fault))) => {
                format!("fault={:?}", fault.stored(self.released.environment))
            }
            Err(QueryError::Failed(CallError::Local(failure))) => panic!("{failure}"),
        };
        self.results.push(format!("{} query {about}: {result}", self.name));
    }
}

fn request(kind: kv::request::Kind) -> Vec<u8> {
    kv::Request { kind: Some(kind) }.encode_to_vec()
}

fn run_key_value_requests(run: &mut Run<'_>) {
    let keys = |prefix: &str| Vec::from_iter((0..100).map(|number| format!("{prefix}{number:03}")));
    run.apply("put", |log| log.put("a", "1"));
    run.apply("overwrite", |log| log.put("a", "2"));
    run.apply("put without a key", |log| log.put("", "1"));
    run.apply("put of 1 MiB", |log| log.put("large", &"v".repeat(1 << 20)));
    run.apply("transaction", |log| log.put_all(&keys("many/"), "value", 0));
    run.apply("batch", |log| keys("batch/").iter().fold(0, |_, key| log.put(key, "value")));
    run.apply("malformed", |log| log.command(vec![0xff; 3]));
    for lease in [7, 8] {
        run.apply("grant", |log| log.grant(lease));
        run.apply("leased keys", |log| log.put_all(&keys(&format!("{lease}/")), "value", lease));
    }
    let granted = run.log.last_index() - 1;
    run.query("key", &range("a", ""));
    run.query("missing key", &range("b", ""));
    run.query("range", &range("many/", "many0"));
    run.query("all keys", &range("\0", "\0"));
    let lease = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    run.query("lease", &request(kv::request::Kind::LeaseTimeToLive(lease)));
    run.apply("revoke", |log| log.revoke(7));
    run.apply("expire", |log| log.expire(&[(8, granted)]));
    run.apply("delete", |log| log.delete("a", ""));
    run.apply("delete range", |log| log.delete("many/", "many0"));
    let compaction = Some(pb::CompactionRequest { revision: 100, physical: false });
    run.apply("compact", |log| log.etcd(InternalRaftRequest { compaction, ..Default::default() }));
    let task = run.machine.reader().next_task(&run.state.view()).expect("no fault");
    run.apply("compaction step", |log| log.command(task.expect("a step is due").to_vec()));
}

/// `tests/hostile/machine` says what each byte selects.
fn run_hostile_requests(run: &mut Run<'_>) {
    for command in [&b"pk1"[..], b"pk2", b"pk3", b"dk3", b"f\xe8\x03", b"m\x04", b"m\x14", b"r"] {
        run.apply_bytes(command);
    }
    for command in b"lMsteDUwWbukKhgqnoz" {
        run.apply_bytes(&[*command]);
    }
    let queries = [
        &b"gk1"[..],
        b"gk9",
        b"rk1k2",
        b"rk9",
        b"s\x01\x00",
        b"s\x00\x01",
        b"ck",
        b"l",
        b"a",
        b"w",
    ];
    for query in queries {
        run.query(&query.escape_ascii().to_string(), query);
    }
}

#[test]
fn state_machines_keep_their_fuel_and_faults() {
    let Some(guests) = Guests::unpack() else { return };
    let runtime = Runtime::with_budgets(Some(guests.cache()), BUDGETS).expect("an engine");
    let machines = [
        ("kv", guests.get("kv")),
        ("kv-one-a-call", ::machines::ONE_ENTRY_A_CALL.to_vec()),
        ("kv-contract-1", ::machines::KV_WIT_V1.to_vec()),
        ("hostile", guests.get("hostile-machine")),
    ];
    for released in RELEASED {
        let runtime = runtime.clone().preferring(released.environment);
        let mut results = Vec::new();
        for (name, component) in &machines {
            let machine = runtime.load(component).expect("a machine");
            let machine = machine.in_environment(released.environment);
            let state = empty_state(&machine);
            let mut run =
                Run { released, name, machine, state, log: Log::new(), results: &mut results };
            if *name == "hostile" {
                run_hostile_requests(&mut run);
            } else {
                run_key_value_requests(&mut run);
            }
        }
        released.expect("machines.txt", &results);
    }
}
