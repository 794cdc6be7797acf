//! A pseudo-random log, and a state machine's outcomes for it with a fresh instance per entry.
//!
//! The seed is fixed, so the same component always gets the same result.

use bytes::Bytes;
use instar_apply::internal_request;
use instar_runtime::{Entry, Machine, Outcome};
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange};
use proto::etcdserverpb::{self as pb, DeleteRangeRequest, PutRequest, RangeRequest};
use proto::instar::kv::Asker;
use proto::instar::kv::request::Kind;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::replica::{Failed, Machines, Replica};
use super::requests::{
    IntoKind, Keys, compact, encoded, grant, hash_kv, stream, time_to_live, txn, watch_page,
};
use super::scenarios::{self, Script, Step};

const SEED: u64 = 1;
const COMMANDS: usize = 500;
/// Few names and leases, so that commands often meet what earlier ones wrote.
const NAMES: [&str; 6] = ["a", "b", "c", "d/1", "d/2", "d/e/1"];
const LEASES: i64 = 3;

pub struct Workload {
    pub entries: Vec<Entry>,
    pub outcomes: Vec<Outcome>,
    /// Queries about what the entries write.
    pub queries: Vec<Bytes>,
}

impl Workload {
    /// Writes under `prefix` and `own_prefixes`, then enables and disables authentication.
    pub fn record(
        machines: &Machines,
        prefix: &str,
        own_prefixes: &[String],
    ) -> Result<Self, Failed> {
        let own = own_prefixes.iter().map(|prefix| Keys(prefix));
        let prefixes: Vec<_> = own.chain([Keys(prefix)]).collect();
        let machine = &machines.tested;
        let mut replica = Replica::new(machines)?;
        let mut random = StdRng::seed_from_u64(SEED);
        let mut reader = machine.reader();
        let queries = queries(&prefixes);
        let mut workload = Workload { entries: Vec::new(), outcomes: Vec::new(), queries };
        for _ in 0..COMMANDS {
            let keys = prefixes[random.random_range(0..prefixes.len())];
            let command = command(&mut random, keys, replica.revision() as i64);
            workload.apply(machine, &mut replica, encoded(command, &Asker::default()))?;
            // A compaction stays unfinished for some entries.
            if random.random_ratio(1, 16)
                && let Some(task) = reader.next_task(&replica.view())?
            {
                workload.apply(machine, &mut replica, task)?;
            }
        }
        let mut auth = Script::default();
        scenarios::auth(&mut auth, Keys(prefix));
        for step in auth.steps {
            if let Step::Request { request, .. } = step {
                workload.apply(machine, &mut replica, request)?;
            }
        }
        Ok(workload)
    }

    fn apply(
        &mut self,
        machine: &Machine,
        replica: &mut Replica,
        command: Bytes,
    ) -> Result<(), Failed> {
        let index = self.entries.len() as u64 + 1;
        let entry = Entry { index, time_ms: index * 100, command };
        let before = replica.revision();
        let outcome = replica.apply_one(machine, &entry)?;
        replica.check_events(before, &outcome).map_err(|failed| failed.on(&entry.command))?;
        self.outcomes.push(outcome);
        self.entries.push(entry);
        Ok(())
    }
}

fn command(random: &mut StdRng, keys: Keys<'_>, revision: i64) -> Kind {
    let [name, other] = [(); 2].map(|()| NAMES[random.random_range(0..NAMES.len())]);
    let lease = random.random_range(1..=LEASES);
    let prev_kv = random.random();
    let put = PutRequest { prev_kv, ..keys.put(name, &"v".repeat(random.random_range(0..40))) };
    let delete = DeleteRangeRequest { prev_kv, ..keys.delete(other) };
    match random.random_range(0..20) {
        0..=6 => put.into_kind(),
        7..=9 => PutRequest { lease, ..put }.into_kind(),
        10 | 11 => delete.into_kind(),
        12 => DeleteRangeRequest { range_end: keys.end(), ..delete }.into_kind(),
        13..=15 => {
            let exists = keys.compare(other, CompareResult::Greater, TargetUnion::Version(0));
            let success = vec![RequestDeleteRange(delete), RequestRange(keys.all())];
            txn(vec![exists], success, vec![RequestPut(put)]).into_kind()
        }
        16 | 17 => grant(lease).into_kind(),
        18 => pb::LeaseRevokeRequest { id: lease }.into_kind(),
        _ => compact(revision - random.random_range(0..10)).into_kind(),
    }
}

fn queries(prefixes: &[Keys<'_>]) -> Vec<Bytes> {
    let mut queries = vec![hash_kv(0), watch_page(1, 1 << 20)];
    queries.push(Kind::LeaseLeases(pb::LeaseLeasesRequest {}));
    queries.push(pb::AuthUserListRequest {}.into_kind());
    queries.extend((1..=LEASES).map(time_to_live));
    for keys in prefixes {
        queries.extend(NAMES.map(|name| keys.get(name).into_kind()));
        queries.push(keys.all().into_kind());
        queries.push(RangeRequest { count_only: true, ..keys.all() }.into_kind());
        queries.push(txn(Vec::new(), vec![RequestRange(keys.all())], Vec::new()).into_kind());
        queries.push(stream(keys.all()));
    }
    queries.into_iter().map(internal_request).collect()
}
