//! Simulates power loss for the log and the state together: each must have what the other has lost.
//!
//! The power-loss tests of `instar-storage` cover each file on its own.

use std::sync::atomic::{AtomicU64, Ordering};

use instar_storage::testing::disk::{Content, Disk};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Each writer puts increasing numbers to its own key.
const WRITERS: usize = 64;
const PUTS: u64 = 64;
/// The fraction of syncs at which a power cut is simulated.
const SHARE_OF_SYNCS: f64 = 0.15;
/// Writing continues until this many cuts have a purged log.
const PURGED_CUTS: usize = 3;

/// The contents of both files after a power cut, and each writer's last acknowledged number.
struct Cut {
    log: Vec<u8>,
    state: Vec<u8>,
    acknowledged: Vec<u64>,
}

/// A member's files, and the power cuts recorded so far.
#[derive(Clone, Default)]
struct Disks {
    log: Disk,
    state: Disk,
    cuts: Arc<Mutex<Vec<Cut>>>,
    acknowledged: Arc<Vec<AtomicU64>>,
}

impl Disks {
    fn opener(&self) -> FileOpener {
        let (log, state) = (self.log.opener(), self.state.opener());
        Arc::new(move |path| if path.ends_with("log.wal") { log(path) } else { state(path) })
    }

    /// Records power cuts at the syncs of the log, or of the state if `of_log` is false.
    fn cut_at_syncs(&self, seed: u64, of_log: bool) {
        let (disks, mut random) = (self.clone(), StdRng::seed_from_u64(seed));
        let (file, other) =
            if of_log { (&self.log, self.state.clone()) } else { (&self.state, self.log.clone()) };
        let cut = move |content: &Content| {
            if !content.has_unsynced() || !random.random_bool(SHARE_OF_SYNCS) {
                return;
            }
            // Read these first: later acknowledgements need not be in the images.
            let acknowledged = disks.acknowledged.iter().map(|it| it.load(Ordering::SeqCst));
            let acknowledged = acknowledged.collect();
            // Do not block: both files may be syncing, and each needs the other's contents.
            let Some(rest) = other.try_with_content(|content| content.image(&mut random)) else {
                return;
            };
            let image = content.image(&mut random);
            let (log, state) = if of_log { (image, rest) } else { (rest, image) };
            disks.cuts.lock().push(Cut { log, state, acknowledged });
        };
        file.on_sync(Some(Box::new(cut)));
    }
}

fn key(writer: usize) -> String {
    format!("writer/{writer}")
}

fn is_purged(cut: &Cut) -> bool {
    let disk = Disk::holding(cut.log.clone());
    let (_, found) = Log::open(Path::new(""), &disk.opener()).expect("the log opens");
    found.purged.is_some()
}

/// Makes every writer put its next `PUTS` numbers.
fn write(cluster: &TestCluster, disks: &Disks) {
    let running = cluster.running(0);
    let handle = running.handle();
    let writers = (0..WRITERS).map(|writer| {
        let (handle, acknowledged) = (handle.clone(), disks.acknowledged.clone());
        running.runtime.spawn(async move {
            let last = acknowledged[writer].load(Ordering::SeqCst);
            for number in last + 1..=last + PUTS {
                let put = put(&key(writer), &number.to_string());
                handle.propose(put).await.expect("the put is applied");
                acknowledged[writer].store(number, Ordering::SeqCst);
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        running.runtime.block_on(writer).expect("the writer finishes");
    }
}

#[test]
fn acknowledged_writes_survive_power_loss() {
    let seed = std::env::var("INSTAR_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed: u64 = seed.unwrap_or_else(rand::random);
    println!("INSTAR_SEED={seed}");
    let acknowledged = Arc::new((0..WRITERS).map(|_| AtomicU64::new(0)).collect());
    let disks = Disks { acknowledged, ..Disks::default() };
    let mut cluster = TestCluster::with_backends(&[disks.opener()]);
    cluster.leader();
    disks.cut_at_syncs(seed, true);
    disks.cut_at_syncs(seed.wrapping_add(1), false);
    // The purge runs on a timer, so no fixed number of writes is sure to outlast it.
    let mut cuts = Vec::new();
    wait_until("a cut is made after a purge", || {
        write(&cluster, &disks);
        cuts.append(&mut disks.cuts.lock());
        cuts.iter().rev().take(PURGED_CUTS).filter(|cut| is_purged(cut)).count() == PURGED_CUTS
    });
    cluster.crash(0);

    for (number, Cut { log, state, acknowledged }) in cuts.iter().enumerate() {
        let left = Disks {
            log: Disk::holding(log.clone()),
            state: Disk::holding(state.clone()),
            ..Disks::default()
        };
        cluster.start(0, &left.opener());
        let running = cluster.running(0);
        running
            .runtime
            .block_on(running.node.raft.openraft().trigger().elect(false))
            .expect("raft runs");
        cluster.leader();
        for (writer, expected) in acknowledged.iter().enumerate() {
            let value = cluster.get(0, &key(writer));
            let value = value.map_or(0, |value| String::from_utf8_lossy(&value).parse().unwrap());
            assert!(
                value >= *expected,
                "cut {number}: found {value}, but {expected} was acknowledged"
            );
        }
        cluster.crash(0);
    }
    println!("{} power cuts", cuts.len());
}
