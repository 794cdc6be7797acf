//! Divides shards among the workers that are alive. A worker puts `/workers/NAME` with a lease, and
//! watches the query `mine/NAME`. The module stores nothing: a share follows from the list of workers.

use std::hash::{DefaultHasher, Hash, Hasher};

use instar_sdk::{Module, Moment, Page, Procedure, Rejection, Served, export, kv, split_path};

const WORKERS: &str = "/workers/";
const SHARDS: u32 = 16;

pub struct Shards;

impl Module for Shards {
    const NAME: &'static str = "shards";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL;
    const PROCEDURES: &'static [Procedure] = &[Procedure::query("mine", "Lists a worker's shards")];

    fn query(procedure: &str, _: &[u8], _: &[u8], _: Moment) -> Result<Page, Rejection> {
        let ("mine", Some(name)) = split_path(procedure) else {
            return Err(Rejection::no_procedure(procedure));
        };
        let own_key = format!("{WORKERS}{name}").into_bytes();
        let workers = kv::iter_prefix(WORKERS).keys_only().collect::<Result<Vec<_>, _>>()?;
        // Each shard goes to the worker with the highest score for that shard. When a worker
        // leaves, only that worker's shards move.
        let is_own = |shard: &u32| {
            let owner = workers.iter().max_by_key(|worker| score(&worker.key, *shard));
            owner.is_some_and(|owner| owner.key == own_key)
        };
        Page::json(&(0..SHARDS).filter(is_own).collect::<Vec<_>>())
    }
}

fn score(worker: &[u8], shard: u32) -> u64 {
    let mut hasher = DefaultHasher::new();
    (worker, shard).hash(&mut hasher);
    hasher.finish()
}

export!(Shards);

#[cfg(test)]
mod tests {
    use instar_sdk::parse_json;
    use instar_sdk::testing::Host;

    use super::*;

    fn share(host: &mut Host, worker: &str) -> Vec<u32> {
        parse_json(&host.query::<Shards>(&format!("mine/{worker}"), "").unwrap()[0]).unwrap()
    }

    #[test]
    fn only_the_shards_of_an_expired_worker_move() {
        let mut host = Host::granting([WORKERS]);
        for (lease, worker) in [(1, "/workers/a"), (2, "/workers/b"), (3, "/workers/c")] {
            host.grant(lease);
            host.put_with_lease::<Shards>(worker, "", lease).unwrap();
        }
        let before = ["a", "b", "c"].map(|worker| share(&mut host, worker));
        host.expire::<Shards>(3);
        let after = ["a", "b", "c"].map(|worker| share(&mut host, worker));
        for shares in [&before, &after] {
            let mut all = shares.concat();
            all.sort_unstable();
            assert_eq!(all, Vec::from_iter(0..SHARDS));
        }
        assert!(!before[2].is_empty() && after[2].is_empty());
        assert!((0..2).all(|at| before[at].iter().all(|shard| after[at].contains(shard))));
    }
}
