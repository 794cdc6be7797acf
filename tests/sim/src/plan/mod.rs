//! What a seed decides before its run: the cluster, its limits, the faults and the work.
//!
//! Each seed leaves out a random part of the faults and of the work. One kind often hides another:
//! a member that keeps crashing never has a long log.

mod fault;
mod operator;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use instar_config::limits;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

pub use self::fault::Fault;
pub use self::operator::{Disaster, Loss, Mistake, Operator};

/// This seed and all later ones are long runs, which reach the server's slow timers and show leaks.
pub const FIRST_LONG_SEED: u64 = 1_000_000_000;

/// The most members that a cluster has, including learners and replicas.
pub const MAX_MEMBERS: usize = 5;
/// The hosts for members: one more, to replace any of them.
pub const MEMBER_HOSTS: usize = MAX_MEMBERS + 1;

/// The other faults of a run with a lasting fault end this much earlier, so that it costs the same
/// CPU time. Only one client works during the lasting fault.
const LASTING_FAULT_COST: Duration = Duration::from_secs(1);

/// The limits that a seed may lower, each with its choices. The names are those of `tunable!`.
const LOW_LIMITS: [(&str, &[u64]); 27] = [
    ("APPEND_REQUEST_BYTES", &[1, 4_096]),
    ("APPEND_REQUEST_ENTRIES", &[2, 16]),
    ("APPLY_BATCH_ENTRIES", &[1, 3]),
    ("CHECKPOINT_INTERVAL_MS", &[50, 500]),
    ("FORWARDED_BATCHES", &[1, 4]),
    ("LEASES_PER_EXPIRY", &[1]),
    ("LOG_DEFERRED_APPENDS", &[2, 8]),
    ("LOG_FRAME_BYTES", &[1, 2_048]),
    ("PROPOSAL_BATCHES", &[1]),
    ("PROPOSALS_PER_WORKER", &[32]),
    ("READ_INDEX_BATCHES", &[1]),
    ("READ_SLICE_WORK", &[1, 8_192]),
    ("REMOVAL_SLICE_BYTES", &[1, 8_192]),
    ("RESPONSES_SHARE_BYTES", &[1]),
    ("SEND_BUFFER_BYTES", &[512]),
    ("SMALL_READ_WORK", &[1, 16_384]),
    ("SMALL_WRITES_SHARE_BYTES", &[8_192]),
    ("STATE_QUEUE_BYTES", &[1, 32_768]),
    ("STREAM_QUEUE_BYTES", &[1]),
    ("WAITING_REQUESTS", &[32]),
    ("WATCH_CATCH_UP_BYTES", &[1, 2_048]),
    ("WATCH_FEED_BATCHES", &[2, 3]),
    ("WATCH_PAGE_BYTES", &[512, 4_096]),
    ("WATCH_RECENT_BATCHES", &[1, 8]),
    ("WATCH_STREAM_MIN_BYTES", &[1]),
    ("WATCH_STREAM_QUEUE_BYTES", &[1, 1_024]),
    ("WRITE_BUFFER_ROWS", &[2, 16]),
];

/// Work besides the recorded key-value history, which every seed has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Archive,
    Auth,
    Backups,
    Bursts,
    Compaction,
    /// After the other work.
    LeaseBacklog,
    Leases,
    Machines,
    Maintenance,
    Membership,
    Modules,
    Watches,
}

const WORK_CHANCES: [(Work, f64); 10] = [
    (Work::Auth, 0.2),
    (Work::Backups, 0.2),
    (Work::Bursts, 0.4),
    (Work::Compaction, 0.5),
    (Work::Leases, 0.5),
    (Work::Machines, 0.2),
    (Work::Maintenance, 0.4),
    (Work::Membership, 0.35),
    (Work::Modules, 0.25),
    (Work::Watches, 0.6),
];

#[derive(Debug)]
pub struct Archive {
    interval: Duration,
    base_interval: Duration,
    /// 0 keeps everything.
    pub retention_s: u64,
}

#[derive(Debug)]
pub struct Plan {
    pub seed: u64,
    /// The size of the cluster at its start.
    pub members: usize,
    pub cores: usize,
    pub election_timeout: Duration,
    pub snapshot_entries: u64,
    pub kept_entries: u64,
    pub limits: BTreeMap<&'static str, u64>,
    /// Messages are delivered between ticks. A longer tick makes a run faster.
    pub tick: Duration,
    /// The longest delay of a message, and the longest fsync, without a fault.
    pub network_latency: Duration,
    pub fsync_time: Duration,
    /// The size of each member's disk.
    pub disk_bytes: u64,
    /// How likely a thread is to lose its CPU between two steps.
    pub preemption_chance: f64,
    pub faults: Vec<Fault>,
    /// How many faults can be in effect at once.
    pub injectors: usize,
    /// The longest pause of an injector between two faults.
    pub fault_interval: Duration,
    pub faulty_time: Duration,
    pub work: Vec<Work>,
    /// The longest pause of a key-value client.
    pub think_time: Duration,
    /// Multiplies the pauses of the other clients and of the operators.
    pub pause_factor: u32,
    /// The choices for a lease's TTL, in seconds.
    pub lease_ttls_s: &'static [u64],
    /// Set with `Work::Archive`.
    pub archive: Option<Archive>,
    /// How many replicas are added at the start, on the hosts after those of the voters.
    pub replicas: usize,
    /// Each host's zone and leader priority. Empty if the members have none.
    pub placements: Vec<(char, u32)>,
    pub operator: Option<Operator>,
    /// The fault during which the healthy members must commit, after the other work.
    pub lasting_fault: Option<Fault>,
    /// Where compiled components are. It is the same for all seeds.
    pub machine_cache: PathBuf,
}

impl Plan {
    pub fn new(seed: u64, machine_cache: PathBuf) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let millis = |random: &mut StdRng, choices| Duration::from_millis(one_of(random, choices));
        let tick = millis(random, &[1, 2, 5, 5, 10]);
        let election_timeout = millis(random, &[500, 1_000, 1_000]);
        let members = one_of(random, &[1, 2, 3, 3, 3, 3, 3, 3, 4, 5]);
        let work = WORK_CHANCES.iter().filter(|(_, chance)| random.random_bool(*chance));
        let work: Vec<Work> = work.map(|(work, _)| *work).collect();
        // A damaged member needs a peer, and a quorum without it.
        let is_repairable = members >= 3 && !work.contains(&Work::Membership);
        let share = one_of(random, &[0.15, 0.3, 0.6]);
        let faults = Fault::GENERAL.iter().copied().filter(|_| random.random_bool(share));
        let faults = faults.filter(|fault| is_repairable || *fault != Fault::StateBitFlip);
        let plan = Self {
            seed,
            members,
            election_timeout,
            tick,
            work,
            faults: faults.collect(),
            cores: one_of(random, &[1, 2]),
            snapshot_entries: one_of(random, &[5, 20, 100, 10_000]),
            kept_entries: one_of(random, &[1, 10, 100]),
            limits: low_limits(random),
            network_latency: millis(random, &[0, 0, 2, 20]),
            fsync_time: Duration::from_micros(one_of(random, &[500, 500, 3_000, 20_000])),
            preemption_chance: one_of(random, &[0.0, 0.02, 0.3]),
            injectors: one_of(random, &[1, 2, 3]),
            fault_interval: election_timeout * one_of(random, &[1, 4, 8]),
            faulty_time: Duration::from_secs(one_of(random, &[10, 15, 30])),
            think_time: millis(random, &[50, 200, 200, 600]),
            pause_factor: 1,
            disk_bytes: 1 << 30,
            lease_ttls_s: &[2, 4],
            archive: None,
            replicas: 0,
            placements: Vec::new(),
            operator: None,
            lasting_fault: None,
            machine_cache,
        };
        let plan = if seed < FIRST_LONG_SEED { plan } else { plan.lengthened() };
        let plan = if random.random_bool(0.3) { plan.archived(random) } else { plan };
        let mut plan = if random.random_bool(0.4) { plan.spread(random) } else { plan };
        if random.random_bool(0.15) {
            plan.work.push(Work::LeaseBacklog);
        }
        let mut plan = if Operator::is_in(seed) { plan.operated(random) } else { plan };
        // Drawn last, so that a seed that once failed keeps the rest of its plan.
        if random.random_bool(0.3) {
            plan.faults.extend(Fault::OF_NAMES.into_iter().filter(|_| random.random_bool(0.7)));
        }
        if random.random_bool(0.3) {
            plan.disk_bytes = random.random_range(24..64) << 20;
        }
        if plan.faults.contains(&Fault::FullDisk) {
            // With its real value, no run writes enough to use up the reserve.
            plan.limits.insert("DISK_MARGIN_BYTES", one_of(random, &[1 << 16, 1 << 18, 1 << 22]));
        }
        plan.with_connection_faults(random)
    }

    fn with_connection_faults(mut self, random: &mut StdRng) -> Self {
        if random.random_bool(0.3) {
            self.faults.extend(Fault::OF_CONNECTIONS.iter().filter(|_| random.random_bool(0.7)));
        }
        self.lasting_fault = match self.seed % 10 {
            2 | 5 => Some(Fault::LostConnection),
            4 | 6 => Some(Fault::LargeWritesStall),
            _ => None,
        };
        if self.lasting_fault.is_some() {
            self.faulty_time -= LASTING_FAULT_COST;
        }
        self
    }

    /// Adds an operator, and removes what would take the quorum that it relies on.
    fn operated(mut self, random: &mut StdRng) -> Self {
        let operator = Operator::new(self.seed, random);
        self.members = self.members.max(3);
        self.faulty_time = self.faulty_time.max(Duration::from_secs(15));
        self.faults.retain(|fault| *fault != Fault::StateBitFlip);
        self.work.retain(|work| *work != Work::Membership);
        if operator.disaster.is_some() || operator.has_auto_join {
            // The clients share one token, which only one history accepts. And with authentication, a member
            // joins by itself only with a peer certificate.
            self.work.retain(|work| *work != Work::Auth);
        }
        self.replicas = one_of(random, &[0, 1, 1]).min(MAX_MEMBERS - self.members);
        if operator.has_upgrade {
            self.limits.insert("PREVIOUS_ENVIRONMENT", 1);
        }
        Self { operator: Some(operator), ..self }
    }

    /// Spreads the cluster over zones.
    fn spread(self, random: &mut StdRng) -> Self {
        let replicas = one_of(random, &[0, 1, 1, 2]).min(MAX_MEMBERS - self.members);
        let place = |_| (one_of(random, &['a', 'b', 'c']), one_of(random, &[0, 0, 1, 2]));
        Self { replicas, placements: (0..MEMBER_HOSTS).map(place).collect(), ..self }
    }

    fn archived(mut self, random: &mut StdRng) -> Self {
        let factor = self.pause_factor;
        self.work.push(Work::Archive);
        self.limits.extend(random.random_bool(0.4).then_some(("ARCHIVE_LOG_BYTES", 4_096)));
        let archive = Archive {
            interval: Duration::from_millis(one_of(random, &[100, 400])) * factor.min(5),
            base_interval: Duration::from_secs(one_of(random, &[3, 600])) * factor,
            retention_s: one_of(random, &[0, 0, 5]) * u64::from(factor),
        };
        Self { archive: Some(archive), ..self }
    }

    /// Makes the run last 10 to 30 minutes. Its work and faults are further apart, to save CPU time.
    fn lengthened(self) -> Self {
        let pause_factor = 20;
        Self {
            faulty_time: self.faulty_time * 60,
            tick: Duration::from_millis(10),
            fault_interval: self.fault_interval * pause_factor,
            think_time: self.think_time * pause_factor,
            pause_factor,
            // The last outlasts the interval between a lease's checkpoints.
            lease_ttls_s: &[4, 20, 60, 400],
            ..self
        }
    }

    pub fn has(&self, work: Work) -> bool {
        self.work.contains(&work)
    }

    pub fn has_auto_join(&self) -> bool {
        self.operator.as_ref().is_some_and(|operator| operator.has_auto_join)
    }

    /// The most entries that a log may keep once its member is idle. A restart can add one interval
    /// between snapshots.
    pub fn log_entries(&self) -> u64 {
        let purged_at_once = self.limits.get("LOG_PURGE_ENTRIES").copied();
        2 * self.snapshot_entries
            + self.kept_entries
            + purged_at_once.unwrap_or(limits::LOG_PURGE_ENTRIES)
    }

    /// The flags of a host's member, apart from its name, its URLs and the cluster.
    pub fn flags(&self, host: usize) -> Vec<String> {
        let election_timeout_ms = self.election_timeout.as_millis();
        let archive = self.archive.iter().flat_map(|archive| {
            [
                "--archive-url=s3://simulated".to_owned(),
                "--archive-unencrypted".to_owned(),
                format!("--archive-interval={}ms", archive.interval.as_millis()),
                format!("--archive-base-interval={}s", archive.base_interval.as_secs()),
                format!("--archive-retention={}s", archive.retention_s),
            ]
        });
        let mut common = vec![
            format!("--election-timeout={election_timeout_ms}"),
            format!("--heartbeat-interval={}", election_timeout_ms / 10),
            format!("--snapshot-count={}", self.snapshot_entries),
            format!("--snapshot-catchup-entries={}", self.kept_entries),
            format!("--cache-bytes={}", limits::MIN_CACHE_BYTES),
            format!("--machine-cache-dir={}", self.machine_cache.display()),
            "--watch-progress-notify-interval=1s".to_owned(),
            "--machine-upgrades".to_owned(),
            "--bcrypt-cost=4".to_owned(),
            "--console=off".to_owned(),
            format!("--auto-join={}", self.has_auto_join()),
        ];
        let mistake = self.operator.as_ref().and_then(|operator| operator.mistake);
        if mistake == Some(Mistake::RemovedMemberStarts) {
            // The default outlasts the mistake, and would hide a removed member that asks to join.
            common.push("--auto-join-new-address-delay=0".to_owned());
        }
        let placement = self.placements.get(host).into_iter().flat_map(|(zone, priority)| {
            [format!("--zone={zone}"), format!("--leader-priority={priority}")]
        });
        common.into_iter().chain(archive).chain(placement).collect()
    }
}

impl std::fmt::Display for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { seed, members, cores, election_timeout, snapshot_entries, .. } = self;
        let Self { kept_entries, tick, network_latency, fsync_time, faulty_time, .. } = self;
        writeln!(f, "seed     {seed}")?;
        writeln!(
            f,
            "cluster  {members} members, {cores} CPUs each, elections after {election_timeout:?}"
        )?;
        writeln!(f, "log      a snapshot every {snapshot_entries} entries, {kept_entries} kept")?;
        writeln!(f, "timing   tick {tick:?}, latency {network_latency:?}, fsync {fsync_time:?}")?;
        writeln!(f, "disk     {} MiB", self.disk_bytes >> 20)?;
        writeln!(f, "limits   {:?}", self.limits)?;
        writeln!(f, "work     {:?}", self.work)?;
        writeln!(f, "sites    {} replicas, {:?}", self.replicas, self.placements)?;
        self.archive.iter().try_for_each(|archive| writeln!(f, "archive  {archive:?}"))?;
        self.operator.iter().try_for_each(|operator| writeln!(f, "operator {operator:?}"))?;
        self.lasting_fault.iter().try_for_each(|fault| writeln!(f, "lasting  {fault:?}"))?;
        write!(f, "faults   {:?}, {} at once, for {faulty_time:?}", self.faults, self.injectors)
    }
}

fn low_limits(random: &mut StdRng) -> BTreeMap<&'static str, u64> {
    let (mut limits, share) = (BTreeMap::new(), one_of(random, &[0.0, 0.2, 0.6]));
    for (name, choices) in LOW_LIMITS {
        if random.random_bool(share) {
            limits.insert(name, one_of(random, choices));
        }
    }
    // Derived, so that a seed that once failed still makes the same choices.
    if let Some(&slice) = limits.get("READ_SLICE_WORK") {
        limits.insert("LARGE_READ_WORK", 4 * slice);
    }
    if let Some(&entries) = limits.get("APPLY_BATCH_ENTRIES") {
        limits.insert("STATE_JOBS", entries);
    }
    if let Some(&bytes) = limits.get("SEND_BUFFER_BYTES") {
        limits.insert("PEER_OFFLOAD_BYTES", bytes);
    }
    // Only together do these make a small snapshot wait for its receiver.
    if random.random_ratio(1, 3) {
        // HTTP/2's initial window. Before 0.4.21, h2 can stall a stream whose window shrinks.
        limits.insert("PEER_STREAM_WINDOW_BYTES", 65_535);
        limits.insert("SNAPSHOT_CHUNK_BYTES", one_of(random, &[1_024, 8_192]));
        limits.insert("SNAPSHOT_CHUNKS", one_of(random, &[1, 2]));
        // A small snapshot is then saved in many steps, so that a fault leaves a part to resume from.
        limits.insert("TRANSFER_SAVE_BYTES", 1);
        limits.insert("SNAPSHOT_PINNED_BYTES", 1);
    }
    // With their real values, a run would neither purge its log nor fill a segment.
    if random.random_ratio(9, 10) {
        limits.insert("LOG_PURGE_ENTRIES", one_of(random, &[2, 10, 50]));
        limits.insert("LOG_SEGMENT_BYTES", one_of(random, &[4_096, 65_536]));
    }
    limits
}

pub fn one_of<T: Copy>(random: &mut impl RngExt, choices: &[T]) -> T {
    *choices.choose(random).expect("there are choices")
}
