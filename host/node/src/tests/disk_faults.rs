//! Tests of members whose disks hang or fail.

use super::*;

/// A file whose syncs can be made to hang. Unsynced writes are lost in a crash.
#[derive(Debug)]
struct StallingFile {
    path: std::path::PathBuf,
    image: Mutex<Vec<u8>>,
    stall: Arc<Stall>,
}

#[derive(Debug, Default)]
pub(super) struct Stall {
    state: Mutex<StallState>,
    changed: Condvar,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum StallState {
    #[default]
    Working,
    Hanging,
    /// Syncs fail, as after a power loss.
    Dead,
}

/// Which files of a member hang.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hangs {
    Both,
    Log,
}

impl Stall {
    pub(super) fn set(&self, state: StallState) {
        *self.state.lock() = state;
        self.changed.notify_all();
    }

    pub(super) fn backends(stall: &Arc<Stall>, hangs: Hangs) -> FileOpener {
        let stall = stall.clone();
        Arc::new(move |path| {
            let is_log = path.ends_with("log.wal");
            let stall = if is_log || hangs == Hangs::Both { stall.clone() } else { Arc::default() };
            let image = match std::fs::read(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                other => other?,
            };
            let path = path.to_owned();
            Ok(Box::new(StallingFile { path, image: Mutex::new(image), stall }))
        })
    }
}

impl instar_storage::testing::Backend for StallingFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.image.lock().len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let start = offset as usize;
        out.copy_from_slice(&self.image.lock()[start..start + out.len()]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.image.lock().resize(len as usize, 0);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.stall.state.lock();
        self.stall.changed.wait_while(&mut state, |state| *state == StallState::Hanging);
        match *state {
            StallState::Dead => Err(io::Error::other("simulated power loss")),
            _ => std::fs::write(&self.path, &*self.image.lock()),
        }
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let (start, mut image) = (offset as usize, self.image.lock());
        let length = image.len().max(start + data.len());
        image.resize(length, 0);
        image[start..start + data.len()].copy_from_slice(data);
        Ok(())
    }
}

/// Puts a key through a leader whose disk hangs, then crashes it. Returns whether the put was
/// acknowledged.
fn acknowledged_without_its_disk(
    cluster: &mut TestCluster,
    leader: usize,
    stalls: &[Arc<Stall>],
) -> bool {
    stalls[leader].set(StallState::Hanging);
    let running = cluster.running(leader);
    let handle = running.handle();
    let command = put("b", "not on the leader's disk");
    let outcome = running.runtime.block_on(handle.propose(command));
    stalls[leader].set(StallState::Dead);
    cluster.crash(leader);
    stalls[leader].set(StallState::Working);
    outcome.is_ok()
}

/// Whether a stopped member's state on disk includes entries that its log has lost.
fn is_ahead_of_its_log(cluster: &TestCluster, number: usize) -> bool {
    let directory = cluster.members[number].directory.path().join("member");
    let (_, log) = Log::open(&directory, &files()).expect("the log opens");
    let tables = &cluster.machine.description().tables;
    let state = State::open(&directory, &files(), tables).expect("the state opens");
    let applied = state.view().applied_state().applied.map(|applied| applied.index);
    applied > log.last_index
}

/// openraft replicates and commits before the leader's own fsync, and by default a restarted leader
/// resumes its term. A leader that crashed with entries on two followers but not on its own disk
/// would reuse their log IDs. The followers would acknowledge without replacing their entries, and
/// the states would diverge permanently. With `enable_leader_restore: Some(false)` a restarted
/// leader must win an election, which requires those entries.
#[test]
fn restarted_leader_does_not_reuse_log_ids() {
    lose_leader_log_tail(Hangs::Both);
}

/// For the same reason, the state on a leader's disk can be ahead of its log.
#[test]
fn leader_restarts_with_its_state_ahead_of_its_log() {
    lose_leader_log_tail(Hangs::Log);
}

fn lose_leader_log_tail(hangs: Hangs) {
    let stalls: Vec<Arc<Stall>> = (0..3).map(|_| Arc::new(Stall::default())).collect();
    let backends: Vec<FileOpener> =
        stalls.iter().map(|stall| Stall::backends(stall, hangs)).collect();
    let mut cluster = TestCluster::with_backends(&backends);
    let mut leader = cluster.leader();
    cluster.propose(leader, put("a", "on every disk"));
    cluster.expect_equal_states();

    // A leader with a hung disk responds only until it is asked for a vote, so a busy host may need
    // retries.
    let deadline = Instant::now() + TIMEOUT;
    while !acknowledged_without_its_disk(&mut cluster, leader, &stalls) {
        assert!(Instant::now() < deadline, "no leader acknowledged a put without its disk");
        cluster.start(leader, &backends[leader]);
        leader = cluster.leader();
    }
    assert_eq!(is_ahead_of_its_log(&cluster, leader), hangs == Hangs::Log);
    cluster.start(leader, &backends[leader]);

    let next = cluster.leader();
    cluster.propose(next, put("c", "after the restart"));
    cluster.expect_equal_states();
    for member in 0..3 {
        assert_eq!(cluster.get(member, "b").unwrap(), "not on the leader's disk");
        assert_eq!(cluster.get(member, "c").unwrap(), "after the restart");
    }
}

/// A member whose disk fails stops acknowledging and reports why. The others continue, and it
/// catches up once its disk works again.
#[test]
fn disk_failure_stops_only_that_member() {
    let stall = Arc::new(Stall::default());
    let backends = [Stall::backends(&stall, Hangs::Both), files(), files()];
    let mut cluster = TestCluster::with_backends(&backends);
    cluster.propose(cluster.leader(), put("a", "on every disk"));
    cluster.expect_equal_states();

    stall.set(StallState::Dead);
    let propose = |member: usize, key: &str| {
        let running = cluster.running(member);
        let handle = running.handle();
        let proposed = handle.propose(put(key, "on two disks"));
        running.runtime.block_on(async { tokio::time::timeout(TIMEOUT, proposed).await })
    };
    let deadline = Instant::now() + TIMEOUT;
    while !matches!(propose(1, "b"), Ok(Ok(_))) {
        assert!(Instant::now() < deadline, "the other members made no progress");
    }
    let running = cluster.running(0);
    let ended = running.node.raft.wait_exit();
    let ended = running.runtime.block_on(async { tokio::time::timeout(TIMEOUT, ended).await });
    let Ok(ExitReason::Failed(reason)) = ended else {
        panic!("the member did not fail: {ended:?}")
    };
    assert!(reason.contains("simulated power loss"), "{reason}");
    assert!(!matches!(propose(0, "c"), Ok(Ok(_))), "the failed member acknowledged a put");

    cluster.crash(0);
    stall.set(StallState::Working);
    cluster.start(0, &backends[0]);
    cluster.expect_equal_states();
    assert_eq!(cluster.get(0, "b").unwrap(), "on two disks");
}
