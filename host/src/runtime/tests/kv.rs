//! The KV machine as a component: it is what the model of etcd's rules is, what the same code is natively, and it does
//! not depend on how entries are divided into batches.

use std::cell::RefCell;
use std::rc::Rc;

use guest_kv::model::{self, Subject};
use guest_kv::{Admission, Answered, Entry, Outcome, Rejection, RequestLimits};
use instar_storage::{AppliedState, TableKind};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::bench::put_of;
use super::{Replica, kv, runtime};
use crate::runtime::machine::native;
use crate::runtime::machine::query::Querier;
use crate::runtime::{self, Machine, Migrated, QueryError};

/// The seed of a campaign, printed so that it can be repeated: `INSTAR_SEED`, or a new one.
fn seed() -> u64 {
    let given = std::env::var("INSTAR_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = given.unwrap_or_else(rand::random);
    println!("INSTAR_SEED={seed}");
    seed
}

/// How many operations a campaign has: `INSTAR_OPERATIONS`, or `INSTAR_CAMPAIGN` times as many as are promised.
fn operations() -> u64 {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let promised = 200_000 * number("INSTAR_CAMPAIGN").unwrap_or(1).max(1);
    number("INSTAR_OPERATIONS").unwrap_or(promised)
}

/// In one of so many episodes the library takes part.
const LINKED_EVERY: u64 = 10;

/// All that was applied in an episode, and what came of it.
type Log = Rc<RefCell<Vec<(Vec<u8>, runtime::Outcome)>>>;

/// The component, and perhaps the linked library beside it: then both apply every command, and must agree.
struct Component {
    replica: Replica<'static>,
    reader: Querier,
    linked: Option<Library>,
    log: Log,
}

struct Library {
    machine: native::Machine,
    reader: native::Querier,
}

impl Component {
    fn new(log: Log) -> Self {
        log.borrow_mut().clear();
        Component { replica: Replica::new(kv()), reader: kv().reader(), linked: None, log }
    }

    fn with_library() -> Self {
        let runtime = native::Runtime::new(None).expect("a runtime");
        let machine = runtime.load(runtime::BUILT_IN).expect("a machine");
        let linked = Some(Library { reader: machine.reader(), machine });
        Component { linked, ..Component::new(Log::default()) }
    }
}

impl Subject for Component {
    fn admit(&mut self, request: &[u8], limits: RequestLimits) -> Result<Admission, Rejection> {
        let admission = self.reader.admit(request, limits.operations).map_err(rejection)?;
        Ok(Admission {
            route: match admission.route {
                runtime::Route::Write => guest_kv::Route::Write,
                runtime::Route::Read => guest_kv::Route::Read,
                runtime::Route::LocalRead => guest_kv::Route::LocalRead,
            },
            heavy: admission.heavy,
        })
    }

    fn apply(&mut self, entry: Entry<'_>) -> Outcome {
        let (overlay, before) = (self.replica.state.overlay(), self.replica.revision);
        self.replica.index = entry.index - 1;
        let outcome = self.replica.apply(&[entry.command]).remove(0);
        if let Some(library) = &self.linked {
            let entry = self.replica.entry(entry.index, entry.command);
            let applied = library.machine.apply(overlay, before, std::slice::from_ref(&entry));
            let expected = applied.expect("an outcome").outcomes.remove(0);
            assert_eq!(outcome, expected, "the component and the library disagree");
        }
        self.log.borrow_mut().push((entry.command.to_vec(), outcome.clone()));

        let response = outcome.response.map(|body| body.to_vec());
        let events = outcome.events.into_iter();
        Outcome {
            response: response.map_err(|it| rejection(QueryError::Rejected(it))),
            revision: outcome.revision,
            events: events
                .map(|it| guest_kv::Row { table: it.table, key: it.key.into() })
                .collect(),
            task_pending: outcome.task_pending,
        }
    }

    fn query(&mut self, request: &[u8]) -> Result<(Answered, Vec<u8>), Rejection> {
        let view = self.replica.view();
        let answer = self.reader.query(&view, request);
        if let Some(library) = &mut self.linked {
            match (&answer, &library.reader.query(&view, request)) {
                (Ok(answer), Ok(expected)) => assert_eq!(answer, expected),
                (Err(answer), Err(expected)) => {
                    assert_eq!(answer.to_string(), expected.to_string());
                }
                (_, expected) => panic!("the component says {answer:?}, the library {expected:?}"),
            }
        }
        let answer = answer.map_err(rejection)?;
        let next = answer.next.map(|next| next.to_vec());
        Ok((Answered { revision: answer.revision, next }, answer.body.to_vec()))
    }

    fn next_task(&mut self) -> Option<Vec<u8>> {
        let task = self.reader.next_task(&self.replica.view()).expect("an answer");
        task.map(|task| task.to_vec())
    }

    fn restart(&mut self) -> Result<(), String> {
        let before = self.replica.rows();
        self.replica.forget_derived();
        self.replica.rebuild().map_err(|error| error.to_string())?;
        self.reader = kv().reader();
        if self.replica.rows() == before { Ok(()) } else { Err("rebuilt rows differ".into()) }
    }

    fn check(&mut self) -> Result<(), String> {
        kv().check(&self.replica.view()).map_err(|error| error.to_string())
    }

    fn rows(&mut self, table: guest_kv::tables::Table) -> Vec<(Vec<u8>, Vec<u8>)> {
        let rows = self.replica.rows().into_iter();
        let rows = rows.filter(|(of, ..)| *of == table);
        rows.map(|(_, key, value)| (key, value)).collect()
    }
}

fn rejection(error: QueryError) -> Rejection {
    match error {
        QueryError::Rejected(it) => Rejection { code: it.code, message: it.message },
        QueryError::Failed(error) => panic!("{error}"),
    }
}

#[test]
fn the_component_is_the_model_and_the_library() {
    let new = |seed: u64| match seed.is_multiple_of(LINKED_EVERY) {
        true => Component::with_library(),
        false => Component::new(Log::default()),
    };
    if let Err(difference) = model::run_on_all_cores(seed(), operations(), new) {
        panic!("{difference}");
    }
}

#[test]
fn batches_and_restarts_do_not_show() {
    let log = Log::default();
    let seed = seed();
    model::run(seed, 1_500, || Component::new(log.clone())).expect("no difference");
    let log = log.borrow();
    let mut random = StdRng::seed_from_u64(seed);
    for most in [2, 30, 400] {
        let mut replica = Replica::new(kv());
        let mut rest = &log[..];
        while !rest.is_empty() {
            let (batch, after) = rest.split_at(random.random_range(1..=most.min(rest.len())));
            let commands: Vec<_> = batch.iter().map(|(command, _)| command).collect();
            let outcomes = replica.apply(&commands);
            assert!(outcomes.iter().eq(batch.iter().map(|(_, outcome)| outcome)), "up to {most}");
            rest = after;
            if random.random_bool(0.05) {
                replica.forget_derived();
                replica.rebuild().expect("a rebuild");
            }
        }
    }
}

/// How a history is taken by two machines: at which entries the new one takes over, is taken back, takes over again,
/// and raises the schema, with a step of the migration behind every so many entries from there on.
struct Course {
    switches: [usize; 4],
    pace: usize,
}

impl Course {
    fn machine<'a>(&self, entry: usize, [old, locked, new]: [&'a Machine; 3]) -> &'a Machine {
        match self.switches.iter().filter(|switch| **switch <= entry).count() {
            0 | 2 => old,
            1 | 3 => locked,
            _ => new,
        }
    }

    /// Whether an entry begins a batch, whatever else does: it is behind an entry of the host's.
    fn is_behind_barrier(&self, entry: usize) -> bool {
        self.switches.contains(&entry) || self.steps_before(entry)
    }

    fn steps_before(&self, entry: usize) -> bool {
        entry > self.switches[3] && entry.is_multiple_of(self.pace)
    }

    /// Takes a history in batches of up to so many entries.
    fn take(
        &self,
        log: &[Vec<u8>],
        most: usize,
        random: &mut StdRng,
    ) -> (Vec<runtime::Outcome>, Replica<'static>) {
        let next = runtime().load(::machines::KV_1_1).expect("a machine");
        let locked = next.with_locked(vec![guest_kv::tables::DIRECTORY]);
        let mut replica = Replica::new(kv());
        replica.state.declare(&next.description().tables).expect("tables");
        let (mut outcomes, mut from, mut cursor) = (Vec::new(), 0, Vec::new());
        while from < log.len() {
            if self.steps_before(from) {
                let (overlay, migrated) =
                    next.migrate_step(1, &cursor, &replica.view()).expect("a step");
                if let Migrated::More(more) = migrated.expect("no refusal") {
                    cursor = more.to_vec();
                }
                replica
                    .state
                    .commit(overlay.into_writes(), AppliedState::default())
                    .expect("a commit");
            }
            let to =
                (from + 1..log.len()).find(|at| self.is_behind_barrier(*at)).unwrap_or(log.len());
            let to = to.min(from + random.random_range(1..=most));
            let machine = self.machine(from, [kv(), &locked, &next]);
            outcomes.extend(replica.apply_with(machine, &log[from..to]));
            from = to;
        }
        next.check(&replica.view()).expect("no complaint");
        let counted = replica.rows_of(guest_kv::tables::DIRECTORY);
        assert!(!counted.is_empty(), "nothing was counted");
        (outcomes, replica)
    }
}

/// Wherever another machine takes over, goes, and changes the rows, clients are answered the same, and replicas, which
/// divide the log into other batches, have the same rows.
#[test]
fn another_machine_and_its_schema_do_not_show() {
    let log = Log::default();
    let seed = seed();
    model::run(seed, 1_500, || Component::new(log.clone())).expect("no difference");
    let (commands, expected): (Vec<_>, Vec<_>) = log.borrow().iter().cloned().unzip();
    let mut random = StdRng::seed_from_u64(seed);
    for pace in [1, 9] {
        let mut switches = [0; 4].map(|_: usize| random.random_range(1..commands.len() * 2 / 3));
        switches.sort_unstable();
        let course = Course { switches, pace };
        let (one_by_one, replica) = course.take(&commands, 1, &mut random);
        let told = |outcome: &runtime::Outcome| runtime::Outcome { digest: 0, ..outcome.clone() };
        assert!(one_by_one.iter().map(told).eq(expected.iter().map(told)), "{switches:?}");
        let (in_batches, other) = course.take(&commands, 200, &mut random);
        assert!(one_by_one == in_batches, "{switches:?}");
        assert_eq!(replica.rows(), other.rows());
        let counts = |replica: &Replica<'_>| replica.rows_of(guest_kv::tables::DIRECTORY);
        assert_eq!(counts(&replica), counts(&other));
    }
}

#[test]
fn durable_tables_are_etcds_buckets() {
    let tables = &kv().description().tables;
    let durable = tables.iter().filter(|table| table.kind == TableKind::Durable);
    assert_eq!(
        durable.map(|table| &*table.name).collect::<Vec<_>>(),
        ["key", "meta", "lease", "lease_grant", "alarm"]
    );
}

/// What an instance has seen of a state that is replaced, as by a snapshot, it must not take to the next one.
#[test]
fn an_instance_goes_on_only_with_the_state_that_it_left() {
    let machine = runtime().load(runtime::BUILT_IN).expect("a machine");
    let (mut one, mut other) = (Replica::new(&machine), Replica::new(&machine));
    let put = put_of("key", 100);
    // It is taken away, as a batch takes it.
    let goes_on = |replica: &Replica<'_>| {
        let applying = machine.applying(&replica.state.overlay()).expect("an instance");
        !applying.is_new()
    };
    assert!(!goes_on(&one));
    one.apply(&[&put]);
    assert!(!goes_on(&other), "it was with another state");
    assert!(goes_on(&one));
    assert!(!goes_on(&one), "it has gone");
    one.apply(&[&put]);
    other.apply(&[&put]);
    assert!(!goes_on(&one));
    // Memory that it had to ask for it would keep.
    other.apply(&[put_of("key", 1 << 20)]);
    assert!(!goes_on(&other));
}
