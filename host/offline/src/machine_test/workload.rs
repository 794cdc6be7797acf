//! A pseudo-random log, and a state machine's outcomes for it with a fresh instance per entry.
//!
//! The seed is fixed, so the same component always gets the same result.

use bytes::Bytes;
use instar_apply::internal_request;
use instar_apply::machine::trial::requests::{Keys, encoded, hash_kv, watch_page};
use instar_apply::machine::trial::workload::{command, queries};
use instar_runtime::{Entry, Machine, Outcome};
use proto::etcdserverpb as pb;
use proto::instar::kv::Asker;
use proto::instar::kv::request::Kind;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::replica::{Failed, Machines, Replica};
use super::scenarios::{self, Script, Step};

const SEED: u64 = 1;
const COMMANDS: usize = 500;

pub struct Workload {
    pub entries: Vec<Entry>,
    pub outcomes: Vec<Outcome>,
    /// Queries about what the entries write.
    pub queries: Vec<Bytes>,
    pub own_prefixes: Vec<String>,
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
        let mut queries = queries(&prefixes);
        let leases = Kind::LeaseLeases(pb::LeaseLeasesRequest {});
        queries.extend([hash_kv(0), watch_page(1, 1 << 20), leases].map(internal_request));
        let mut workload = Workload {
            entries: Vec::new(),
            outcomes: Vec::new(),
            queries,
            own_prefixes: own_prefixes.to_vec(),
        };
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
