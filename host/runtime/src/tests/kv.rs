//! The KV component matches the reference model of etcd, regardless of batching.

use std::cell::RefCell;
use std::rc::Rc;

use guest_kv::model::{self, Subject};
use guest_kv::{Admission, Answered, Entry, Outcome, Rejection, RequestLimits};
use instar_storage::TableKind;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::requests::put_of;
use super::{Replica, kv, runtime};
use crate::machine::query::Querier;
use crate::{Machine, Migrated, QueryError};

/// `INSTAR_SEED`, or a random seed. It is printed so that a run can be reproduced.
fn seed() -> u64 {
    let given = std::env::var("INSTAR_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = given.unwrap_or_else(rand::random);
    println!("INSTAR_SEED={seed}");
    seed
}

/// The number of operations in a run: `INSTAR_OPERATIONS`, or the default multiplied by
/// `INSTAR_CAMPAIGN`.
fn operations() -> u64 {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let default = 200_000 * number("INSTAR_CAMPAIGN").unwrap_or(1).max(1);
    number("INSTAR_OPERATIONS").unwrap_or(default)
}

/// The commands of an episode and their outcomes.
type Log = Rc<RefCell<Vec<(Vec<u8>, crate::Outcome)>>>;

struct Component {
    replica: Replica<'static>,
    reader: Querier,
    log: Log,
}

impl Component {
    fn new(log: Log) -> Self {
        log.borrow_mut().clear();
        Component { replica: Replica::new(kv()), reader: kv().reader(), log }
    }
}

impl Subject for Component {
    fn admit(&mut self, request: &[u8], limits: RequestLimits) -> Result<Admission, Rejection> {
        let admission = self.reader.admit(request, limits.operations).map_err(rejection)?;
        Ok(Admission {
            route: match admission.route {
                crate::Route::Write => guest_kv::Route::Write,
                crate::Route::Read => guest_kv::Route::Read,
                crate::Route::LocalRead => guest_kv::Route::LocalRead,
            },
            heavy: admission.heavy,
        })
    }

    fn apply(&mut self, entry: Entry<'_>) -> Outcome {
        self.replica.index = entry.index - 1;
        let outcome = self.replica.apply(&[entry.command]).remove(0);
        self.log.borrow_mut().push((entry.command.to_vec(), outcome.clone()));

        let response = outcome.response.map(|body| body.to_vec());
        let events = outcome.events.iter();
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
        let reply = self.reader.query(&self.replica.view(), request).map_err(rejection)?;
        let next = reply.next.map(|next| next.to_vec());
        Ok((Answered { revision: reply.revision, next }, reply.body.to_vec()))
    }

    fn next_task(&mut self) -> Option<Vec<u8>> {
        let task = self.reader.next_task(&self.replica.view()).expect("a response");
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
fn component_matches_model() {
    let new = |_| Component::new(Log::default());
    if let Err(difference) = model::run_on_all_cores(seed(), operations(), new) {
        panic!("{difference}");
    }
}

#[test]
fn batching_and_restarts_do_not_affect_outcomes() {
    let log = Log::default();
    let seed = seed();
    model::run(seed, 1_500, || Component::new(log.clone())).expect("no difference");
    let log = log.borrow();
    let mut random = StdRng::seed_from_u64(seed);
    for max_batch in [2, 30, 400] {
        let mut replica = Replica::new(kv());
        let mut rest = &log[..];
        while !rest.is_empty() {
            let (batch, after) = rest.split_at(random.random_range(1..=max_batch.min(rest.len())));
            let commands: Vec<_> = batch.iter().map(|(command, _)| command).collect();
            let outcomes = replica.apply(&commands);
            assert!(
                outcomes.iter().eq(batch.iter().map(|(_, outcome)| outcome)),
                "up to {max_batch}"
            );
            rest = after;
            if random.random_bool(0.05) {
                replica.forget_derived();
                replica.rebuild().expect("a rebuild");
            }
        }
    }
}

/// An upgrade schedule. `switches` are the entries at which the new state machine is activated,
/// rolled back, activated again, and raises the schema. After that, a migration step runs every
/// `pace` entries.
struct Schedule {
    switches: [usize; 4],
    pace: usize,
}

impl Schedule {
    fn machine<'a>(&self, entry: usize, [old, locked, new]: [&'a Machine; 3]) -> &'a Machine {
        match self.switches.iter().filter(|switch| **switch <= entry).count() {
            0 | 2 => old,
            1 | 3 => locked,
            _ => new,
        }
    }

    /// Whether an entry follows a host command, and so always starts a batch.
    fn follows_barrier(&self, entry: usize) -> bool {
        self.switches.contains(&entry) || self.steps_before(entry)
    }

    fn steps_before(&self, entry: usize) -> bool {
        entry > self.switches[3] && entry.is_multiple_of(self.pace)
    }

    /// Applies `log` in batches of up to `max_batch` entries.
    fn run(
        &self,
        log: &[Vec<u8>],
        max_batch: usize,
        random: &mut StdRng,
    ) -> (Vec<crate::Outcome>, Replica<'static>) {
        let next = runtime().load(::machines::KV_1_1).expect("a machine");
        let locked = next.with_locked(vec![guest_kv::tables::DIRECTORY]);
        let mut replica = Replica::new(kv());
        replica.state.declare(&next.description().tables).expect("tables");
        let (mut outcomes, mut from, mut cursor) = (Vec::new(), 0, Vec::new());
        while from < log.len() {
            if self.steps_before(from) {
                let step = next.migrate_step(1, &cursor, replica.state.overlay()).expect("a step");
                if let Migrated::More(more) = step.migrated {
                    cursor = more.to_vec();
                }
                replica.commit(step.overlay).expect("a commit");
            }
            let to =
                (from + 1..log.len()).find(|at| self.follows_barrier(*at)).unwrap_or(log.len());
            let to = to.min(from + random.random_range(1..=max_batch));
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

/// Upgrades, rollbacks and migrations at any point do not change responses, and replicas with
/// different batches end up with the same rows.
#[test]
fn upgrade_and_migration_do_not_affect_responses() {
    let log = Log::default();
    let seed = seed();
    model::run(seed, 1_500, || Component::new(log.clone())).expect("no difference");
    let (commands, expected): (Vec<_>, Vec<_>) = log.borrow().iter().cloned().unzip();
    let mut random = StdRng::seed_from_u64(seed);
    for pace in [1, 9] {
        let mut switches = [0; 4].map(|_: usize| random.random_range(1..commands.len() * 2 / 3));
        switches.sort_unstable();
        let schedule = Schedule { switches, pace };
        let (one_by_one, replica) = schedule.run(&commands, 1, &mut random);
        let without_digest =
            |outcome: &crate::Outcome| crate::Outcome { digest: 0, ..outcome.clone() };
        assert!(
            one_by_one.iter().map(without_digest).eq(expected.iter().map(without_digest)),
            "{switches:?}"
        );
        let (in_batches, other) = schedule.run(&commands, 200, &mut random);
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

/// An instance must not be reused after its state has been replaced, for example by a snapshot.
#[test]
fn instance_is_reused_only_on_the_state_it_left() {
    let machine = runtime().load(crate::BUILT_IN).expect("a machine");
    let (mut one, mut other) = (Replica::new(&machine), Replica::new(&machine));
    let put = put_of("key", 100);
    // Takes the idle instance, as a batch would.
    let is_reused = |replica: &Replica<'_>| {
        let applying = machine.take_apply_instance(&replica.state.overlay()).expect("an instance");
        !applying.is_new()
    };
    assert!(!is_reused(&one));
    one.apply(&[&put]);
    assert!(!is_reused(&other), "the instance belongs to another state");
    assert!(is_reused(&one));
    assert!(!is_reused(&one), "the instance was already taken");
    one.apply(&[&put]);
    other.apply(&[&put]);
    assert!(!is_reused(&one));
    // An instance whose memory has grown is not reused.
    other.apply(&[put_of("key", 1 << 20)]);
    assert!(!is_reused(&other));
}
