//! A host for a member: its process, and a supervisor that restarts it.
//!
//! Checks: a process ends only if it was killed, stopped or removed, if its disk failed, if it
//! cannot start yet, or if the operator has made its data unusable. Its heap stays within `HEAP_BYTES`.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use host::server::{self, ServerError};
use host::startup::StartupError;
use instar_config::{Config, Invocation};
use instar_node::open_state::OpenError;
use tokio::sync::Notify;

use super::disk::MemberDisk;
use super::messages::FOREIGN_HISTORY;
use super::threads::Threads;
use super::{CLIENT_PORT, HOST_NAMES, HOSTS, PEER_PORT, Until, bucket, heap, libc_calls, world};

/// The limit of a member's heap: its caches take 8 MiB, and uploads and snapshots are in transit.
/// The interpreter also keeps the stack of each guest there.
const HEAP_BYTES: usize = if cfg!(feature = "pulley") { 4 << 30 } else { 64 << 20 };
/// How long the supervisor waits before it restarts a process that has ended.
const RESTART_DELAY: Duration = Duration::from_millis(500);
/// The same for a member that will only exit again. Each start uses up memory mappings.
const BACKOFF_DELAY: Duration = Duration::from_secs(2);
/// A fast clock advances in jumps of this size, which must exceed a tick.
const CLOCK_JUMP: Duration = Duration::from_millis(12);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// The kernel keeps unsynced writes, and closes the sockets.
    Crash,
    /// Unsynced writes may be lost or torn, and peers hear nothing until the host is back.
    PowerLoss,
}

/// What the operator has done to a member's data, as far as it is a reason to exit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Data {
    #[default]
    Own,
    /// It was wiped, or replaced by an old copy.
    Lost,
    /// With `--auto-join`, it was replaced by an old copy.
    Outdated,
    /// And the member has asked the operator to move that copy away.
    Unrecognised,
    /// Its peers have begun another history.
    LeftBehind,
}

#[derive(Default)]
pub(super) struct Process {
    pub threads: Threads,
    pub stop_signal: Arc<Notify>,
    is_started: Cell<bool>,
    is_stopping: Cell<bool>,
    result: RefCell<Option<Result<(), ServerError>>>,
}

#[derive(Default)]
pub struct Member {
    host: usize,
    /// The flags that describe the cluster. `None` if this host has no member.
    cluster_flags: RefCell<Option<Vec<String>>>,
    /// Processes are never freed, because their threads are not unwound.
    process: Cell<Option<&'static Process>>,
    /// Counts the processes that have ended.
    ended: Cell<u32>,
    down: Until<()>,
    pub disk: MemberDisk,
    /// The longest time that a thread waits for a CPU.
    pub slow_cpu: Until<Duration>,
    /// The clock gains up to a tenth.
    pub fast_clock: Until<()>,
    /// A client has asked for this member's removal.
    pub may_be_removed: Cell<bool>,
    /// A bit of the state has been flipped.
    pub may_be_damaged: Cell<bool>,
    /// A bit of the log has been flipped, and no process has corrected it yet.
    pub has_flipped_log_bit: Cell<bool>,
    pub data: Cell<Data>,
    pub peak_heap_bytes: Cell<usize>,
}

impl Member {
    pub(super) fn new(host: usize) -> Self {
        Self { host, ..Self::default() }
    }

    pub fn name(&self) -> &'static str {
        HOST_NAMES[self.host]
    }

    pub fn peer_url(&self) -> String {
        format!("http://{}:{PEER_PORT}", self.name())
    }

    /// The data directory. It moves when a process ends, which keeps its lock on the old one.
    pub fn directory(&self) -> PathBuf {
        format!("{}.{}", self.name(), self.ended.get()).into()
    }

    /// Whether this host has a member, running or not.
    pub fn is_deployed(&self) -> bool {
        self.cluster_flags.borrow().is_some()
    }

    /// Whether the member's flags describe a new cluster.
    pub fn is_founder(&self) -> bool {
        let joins = |flag: &String| flag.ends_with("=existing");
        self.cluster_flags.borrow().as_ref().is_some_and(|flags| !flags.iter().any(joins))
    }

    pub(super) fn process(&self) -> Option<&'static Process> {
        self.process.get()
    }

    /// Whether the process has died during this tick.
    pub(super) fn is_killed(&self) -> bool {
        self.process().is_some_and(|process| process.threads.is_dead())
    }

    pub fn is_running(&self) -> bool {
        self.process().is_some() && !self.is_killed()
    }

    /// Keeps a member running on this host. The flags apply from its next start.
    pub fn deploy(&self, cluster_flags: Vec<String>) {
        self.cluster_flags.replace(Some(cluster_flags));
    }

    /// Kills the member, which stays down until it is deployed again. Returns its flags.
    pub fn take_down(&self) -> Vec<String> {
        self.kill(Death::Crash, Duration::ZERO);
        self.cluster_flags.take().unwrap_or_default()
    }

    /// Restarts the member with an empty directory and the same flags.
    pub fn wipe(&self) -> io::Result<()> {
        let flags = self.take_down();
        self.retire()?;
        self.deploy(flags);
        Ok(())
    }

    pub fn copy_data_to(&self, copy: &Path) -> io::Result<()> {
        copy_directory(&self.directory(), copy)
    }

    /// Like `retire`, but leaves a copy of this directory in place of the data.
    pub fn replace_data_by(&self, copy: &Path) -> io::Result<()> {
        self.retire()?;
        copy_directory(copy, &self.directory())
    }

    /// Kills the member and deletes its data.
    pub fn retire(&self) -> io::Result<()> {
        self.take_down();
        self.data.set(Data::Own);
        self.may_be_removed.set(false);
        self.may_be_damaged.set(false);
        self.has_flipped_log_bit.set(false);
        self.down.clear();
        if self.directory().exists() { fs::remove_dir_all(self.directory()) } else { Ok(()) }
    }

    pub(super) fn note_unrecognised_data(&self) {
        if self.data.get() == Data::Outdated {
            self.data.set(Data::Unrecognised);
        }
    }

    /// Sends SIGTERM.
    pub fn stop(&self) {
        if let Some(process) = self.process() {
            process.is_stopping.set(true);
            process.stop_signal.notify_one();
        }
    }

    /// Ends the process at once. The next one starts after `downtime`.
    pub fn kill(&self, death: Death, downtime: Duration) {
        let moved = heap::uncounted(|| {
            self.down.set((), downtime);
            if death == Death::PowerLoss {
                world().trace.note(format_args!("{} loses power for {downtime:.1?}", self.name()));
                (0..HOSTS).for_each(|other| world().network.cut(self.host, other, downtime));
                self.disk.power_loss.set(None);
                self.disk.lose_unsynced()?;
            }
            self.end_process()
        });
        moved.expect("the simulator's own files are usable");
    }

    fn end_process(&self) -> io::Result<()> {
        let Some(process) = self.process().filter(|_| !self.is_killed()) else { return Ok(()) };
        process.threads.kill();
        heap::uncounted(|| self.disk.opened.borrow_mut().clear());
        let host = self.host;
        world().between_ticks(move |sim| {
            world().members[host].replace_runtime(sim);
            world().members[host].process.set(None);
        });
        let old = self.directory();
        self.ended.update(|ended| ended + 1);
        fs::create_dir(self.directory())?;
        for entry in fs::read_dir(old).into_iter().flatten() {
            let entry = entry?;
            fs::rename(entry.path(), self.directory().join(entry.file_name()))?;
        }
        Ok(())
    }

    /// Drops the host's tasks, and lets its threads continue.
    pub(super) fn cancel_tasks(&self) {
        let (host, process) = (self.host, self.process().expect("it is running"));
        world().between_ticks(move |sim| {
            world().members[host].replace_runtime(sim);
            process.threads.forget_futures();
        });
        process.threads.pause(world().plan.tick * 2);
    }

    fn replace_runtime(&self, sim: &mut turmoil::Sim<'_>) {
        libc_calls::set_current_host(Some(self.host), false);
        sim.bounce(self.name());
        libc_calls::set_current_host(None, false);
    }

    /// Ends all faults of this host. Flipped bits remain.
    pub fn heal(&self) {
        self.disk.heal();
        self.slow_cpu.clear();
        self.fast_clock.clear();
        self.down.clear();
    }

    /// The software of the host.
    pub(super) async fn run(&'static self) -> turmoil::Result {
        if self.process().is_none_or(|process| !process.is_started.get()) {
            world().network.close_sockets();
        }
        let Some(process) = self.process() else { return std::future::pending().await };
        if !process.is_started.replace(true) {
            process.threads.spawn(Duration::ZERO, || {
                let result = server::run(self.config(), Default::default(), bucket::open);
                process.result.replace(Some(result));
            });
        }
        let drift = async {
            loop {
                tokio::time::sleep(CLOCK_JUMP * 10).await;
                if self.fast_clock.get().is_some() {
                    tokio::time::advance(CLOCK_JUMP).await;
                }
            }
        };
        tokio::join!(process.threads.run(), drift).1
    }

    fn config(&self) -> Config {
        let mut flags = vec![
            format!("--name={}", self.name()),
            format!("--data-dir={}", self.directory().display()),
            format!("--listen-peer-urls=http://0.0.0.0:{PEER_PORT}"),
            format!("--initial-advertise-peer-urls={}", self.peer_url()),
            format!("--listen-client-urls=http://0.0.0.0:{CLIENT_PORT}"),
            format!("--advertise-client-urls=http://{}:{CLIENT_PORT}", self.name()),
        ];
        flags.extend(world().plan.flags(self.host));
        flags.extend(self.cluster_flags.borrow().iter().flatten().cloned());
        match Config::from_args_and_environment(flags.into_iter().map(Into::into), []) {
            Ok(Invocation::Serve(config)) => *config,
            other => panic!("the simulator's flags are invalid: {other:?}"),
        }
    }

    /// Called between ticks: notices an exit, and starts the next process when it is due.
    pub(super) fn supervise(&self) {
        let Some(process) = self.process() else {
            if self.is_deployed() && self.down.get().is_none() {
                self.start();
            }
            return;
        };
        if self.data.get() == Data::Unrecognised {
            world().trace.note(format_args!("OPERATOR moves the old copy of {} away", self.name()));
            return heap::uncounted(|| self.wipe()).expect("the simulator's own files are usable");
        }
        let bytes = heap::bytes(self.host);
        self.peak_heap_bytes.update(|peak| peak.max(bytes));
        if bytes > HEAP_BYTES {
            world().violate(format_args!("{} has {} MiB on its heap", self.name(), bytes >> 20));
        }
        if let Some(result) = process.result.take().filter(|_| !self.is_killed()) {
            self.exited(process, result);
        }
    }

    fn start(&self) {
        world().trace.note(format_args!("{} starts", self.name()));
        world().last_disturbance.set(world().now());
        world().count_start();
        heap::reset(self.host);
        self.disk.has_failed.set(false);
        self.process.set(Some(Box::leak(Box::default())));
        let host = self.host;
        world().between_ticks(move |sim| world().members[host].replace_runtime(sim));
    }

    fn exited(&self, process: &Process, result: Result<(), ServerError>) {
        let reason = result.as_ref().map_or_else(ToString::to_string, |()| "success".to_owned());
        world().trace.note(format_args!("{} exits: {reason}", self.name()));
        let is_removal = result.is_ok() && !process.is_stopping.get() || reason.contains("removed");
        let is_unusable = match self.data.get() {
            Data::Own | Data::Outdated | Data::Unrecognised => false,
            // An old copy may be that of a member that was removed since.
            Data::Lost => {
                is_removal
                    || matches!(result, Err(ServerError::Disowned | ServerError::LostEntry(_)))
            }
            // A forced cluster has removed the members that it left behind.
            Data::LeftBehind => is_removal || reason.contains(FOREIGN_HISTORY),
        };
        if is_unusable {
            return self.kill(Death::Crash, BACKOFF_DELAY);
        }
        let is_expected = match &result {
            _ if is_removal => self.may_be_removed.get(),
            Ok(()) => true,
            // Its peers are down, or the membership has changed since the flags were written.
            Err(ServerError::Join(_)) => true,
            Err(ServerError::Unrepaired { .. }) => self.may_be_damaged.get(),
            // A start repairs the state only once.
            Err(ServerError::Startup(StartupError::Open(OpenError::Storage(error))))
                if error.is_damage() && self.may_be_damaged.get() =>
            {
                true
            }
            Err(_) => self.disk.has_failed.get(),
        };
        if !is_expected {
            world().violate(format_args!("{} exited unexpectedly: {reason}", self.name()));
        }
        // Only `retire` ends the wait of a removed member.
        self.kill(Death::Crash, if is_removal { world().plan.faulty_time } else { RESTART_DELAY });
    }
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
