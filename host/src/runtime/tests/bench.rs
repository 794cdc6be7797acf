//! Microbenchmarks: `cargo test --release -p host runtime::tests::bench -- --ignored --nocapture
//! --test-threads 1`.
//!
//! Set `INSTAR_COMPONENT=FILE` to measure the state machine in that file, which avoids rebuilding
//! the host after a change to the guest.

use std::time::{Duration, Instant};

use instar_storage::{AppliedState, Overlay, State, files};
use prost::Message;
use proto::etcdserverpb::{CompactionRequest, InternalRaftRequest, PutRequest, RangeRequest};
use proto::instar::kv::Request;
use proto::instar::kv::request::Kind;

use super::{Replica, kv, runtime};
use crate::runtime::loader::Runtime;
use crate::runtime::{BUILT_IN, Entry, native};

const KEYS: u64 = 1_000;

pub(super) fn encoded(request: InternalRaftRequest) -> Vec<u8> {
    Request { kind: Some(Kind::Etcd(request)) }.encode_to_vec()
}

/// A put of a 32-byte key and a 256-byte value.
pub(super) fn put(number: u64) -> Vec<u8> {
    put_of(&format!("/registry/some/keys/{:012}", number % KEYS), 256)
}

pub(super) fn put_of(key: &str, value_bytes: usize) -> Vec<u8> {
    let (key, value) = (key.to_owned().into(), vec![b'v'; value_bytes].into());
    let put = PutRequest { key, value, ..Default::default() };
    encoded(InternalRaftRequest { put: Some(put), ..Default::default() })
}

fn get(number: u64) -> Vec<u8> {
    let key = format!("/registry/some/keys/{:012}", number % KEYS).into();
    let range = Some(RangeRequest { key, ..Default::default() });
    encoded(InternalRaftRequest { range, ..Default::default() })
}

fn get_all() -> Vec<u8> {
    let key = b"/registry/".to_vec().into();
    let range_end = b"/registry0".to_vec().into();
    let range = Some(RangeRequest { key, range_end, ..Default::default() });
    encoded(InternalRaftRequest { range, ..Default::default() })
}

fn entries(from: u64, count: u64) -> Vec<Entry> {
    let entry = |index| Entry { index, time_ms: index, command: put(index).into() };
    (from..from + count).map(entry).collect()
}

fn component() -> Vec<u8> {
    let file = std::env::var_os("INSTAR_COMPONENT");
    file.map_or_else(|| BUILT_IN.to_vec(), |file| std::fs::read(file).expect("a component"))
}

/// Formats the minimum and median duration of `work`.
fn timed(repetitions: usize, mut work: impl FnMut()) -> String {
    let mut times: Vec<Duration> = (0..repetitions)
        .map(|_| {
            let start = Instant::now();
            work();
            start.elapsed()
        })
        .collect();
    times.sort();
    let micros = |time: Duration| time.as_secs_f64() * 1e6;
    format!("{:9.2} {:9.2} us", micros(times[0]), micros(times[repetitions / 2]))
}

#[test]
#[ignore = "benchmark"]
fn load() {
    println!("component: {} KiB", BUILT_IN.len() >> 10);
    let folder = tempfile::tempdir().expect("a folder");
    let cached = || Runtime::new(Some(folder.path().to_owned())).expect("an engine");
    println!("engine         {}", timed(20, || drop(Runtime::new(None).expect("an engine"))));
    let runtime = Runtime::new(None).expect("an engine");
    println!("load, compiled {}", timed(5, || drop(runtime.load(BUILT_IN).expect("a machine"))));
    cached().load(BUILT_IN).expect("a machine");
    let cached = cached();
    println!("load, cached   {}", timed(20, || drop(cached.load(BUILT_IN).expect("a machine"))));
}

/// Runs the same measurements on the component and on the native build, whose types share no trait.
macro_rules! measure {
    ($name:literal, $runtime:expr) => {{
        let runtime = $runtime;
        let machine = runtime.load(&component()).expect("a machine");
        let directory = tempfile::tempdir().expect("a directory");
        let tables = &machine.description().tables;
        let mut state = State::open(directory.path(), &files(), tables).expect("a state");
        let filled = machine.apply(state.overlay(), 0, &entries(1, KEYS)).expect("a batch");
        let revision = filled.outcomes[KEYS as usize - 1].revision;
        let view =
            state.commit(filled.overlay.into_writes(), AppliedState::default()).expect("a commit");
        for count in [1, 10, 100] {
            let batch = entries(KEYS + 1, count);
            let time = timed(2_000 / count as usize, || {
                let overlay = Overlay::new(view.clone());
                machine.apply(overlay, revision, &batch).expect("a batch");
            });
            println!("{} apply, batch of {count:3} {time}", $name);
        }
        let mut reader = machine.reader();
        let (one, all, write) = (get(7), get_all(), put(7));
        println!("{} admit      {}", $name, timed(2_000, || drop(reader.admit(&write, 128))));
        println!("{} get        {}", $name, timed(2_000, || drop(reader.query(&view, &one))));
        println!("{} get 1000   {}", $name, timed(100, || drop(reader.query(&view, &all))));
        println!("{} next task  {}", $name, timed(2_000, || drop(reader.next_task(&view))));
        println!(
            "{} first get  {}",
            $name,
            timed(200, || {
                let mut reader = machine.reader();
                drop(reader.query(&view, &one));
            })
        );
    }};
}

#[test]
#[ignore = "benchmark"]
fn calls() {
    measure!("component", Runtime::new(None).expect("an engine"));
    measure!("linked   ", native::Runtime::new(None).expect("a runtime"));
}

/// Only applies puts, for several seconds. For use with a profiler.
fn apply_for_long(batch_entries: u64) {
    let machine = runtime().load(&component()).expect("a machine");
    let mut replica = Replica::new(&machine);
    let puts: Vec<_> = (0..KEYS).map(put).collect();
    replica.apply(&puts);
    let batch = entries(KEYS + 1, batch_entries);
    let time = timed(3_000_000 / (30 + 8 * batch_entries as usize), || {
        let overlay = Overlay::new(replica.view());
        machine.apply(overlay, replica.revision, &batch).expect("a batch");
    });
    println!("batch of {batch_entries} {time}");
}

#[test]
#[ignore = "benchmark"]
fn batches_of_one() {
    apply_for_long(1);
}

#[test]
#[ignore = "benchmark"]
fn batches_of_a_hundred() {
    apply_for_long(100);
}

/// Measures how long a compaction step blocks the apply thread, by row limit and value size, when
/// most rows are dead. Also measures the longest time to start a background checkpoint of the
/// deletions, as the apply thread does.
#[test]
#[ignore = "benchmark"]
fn compaction_steps() {
    const DURABLE_INTERVAL: Duration = Duration::from_millis(500);
    const DURABLE_REMOVALS: u64 = 1_000;
    for (revisions, row_limit, value_bytes) in
        [(1_000_000, 150, 256), (1_000_000, 300, 256), (2_000, 150, 100_000), (500, 150, 1_000_000)]
    {
        let keys = KEYS.min(revisions / 2);
        let key = |number: u64| format!("/registry/some/keys/{:012}", number % keys);
        let mut replica = Replica::within(tempfile::tempdir().expect("a directory"), kv());
        for from in (0..revisions).step_by(100) {
            let puts: Vec<_> = (from..from + 100).map(|it| put_of(&key(it), value_bytes)).collect();
            replica.apply(&puts);
        }
        let compaction = CompactionRequest { revision: revisions as i64, physical: false };
        let compaction = Some(compaction);
        replica.apply(&[encoded(InternalRaftRequest { compaction, ..Default::default() })]);
        replica.state.persist().expect("a disk");
        let (mut persisted, mut disk) = (Instant::now(), Duration::ZERO);
        let (mut reader, mut times) = (kv().reader(), Vec::new());
        while let Some(task) = reader.next_task(&replica.view()).expect("a response") {
            let mut step = Request::decode(task).expect("a request");
            if let Some(Kind::CompactionStep(step)) = &mut step.kind {
                step.row_limit = row_limit;
            }
            // The leader does this before it proposes a step.
            replica.state.wait_for_disk().expect("a disk");
            let start = Instant::now();
            replica.apply(&[step.encode_to_vec()]);
            times.push(start.elapsed());
            let many_removed = replica.state.removed_rows() >= DURABLE_REMOVALS;
            if many_removed || persisted.elapsed() >= DURABLE_INTERVAL {
                let start = Instant::now();
                replica.state.persist_in_background(|_| ()).expect("a disk");
                disk = disk.max(start.elapsed());
                persisted = Instant::now();
            }
        }
        times.sort();
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        let [min, median, max] = [0, times.len() / 2, times.len() - 1].map(|at| ms(times[at]));
        println!(
            "{revisions:7} revisions of {value_bytes:7} bytes, steps of {row_limit:5} rows: {min:7.2} {median:7.2} {max:7.2} ms; disk {:7.2} ms",
            ms(disk)
        );
    }
}
