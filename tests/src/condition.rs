//! Hosts and networks unlike the one that runs the tests. Any case can run under a condition.
//!
//! A case has its own thread, and its condition belongs to that thread. Every member and command
//! that the case creates there runs under it. None needs a hook in the server, and only a small volume
//! needs root.
//!
//! What the members see under each condition:
//!
//! - `1-cpu`, `96-cpus`, `384-cpus`: That many CPUs. etcd still sees the real number.
//! - `slow-names`: Peers have names, and a lookup takes over two election timeouts.
//! - `stale-names`: For 3 s after a restart, a member's name leads to another member.
//! - `late-names`: No peer's name resolves in a process's first 2 s.
//! - `distant`: Peer TLS, and round trips of 100 ms.
//! - `limited`: 256 open files, 32 GiB of address space, and a memory limit of 256 MiB that is not enforced.
//! - `foreign-bytes`: Variables that are not UTF-8. `instarctl` gets them too.
//! - `small-volume`: A data directory of 64 MiB. Mounting it needs root.
//! - `ext4`, `ext4-user`, `xfs`, `btrfs`: That file system on a loop device, with 96 MiB free. Members run as root,
//!   except under `ext4-user`. It needs root and `mkfs`.
//!
//! Conditions need a preloaded library. A run in which no member has loaded it is reported as skipped.

use std::cell::RefCell;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;

use crate::volume::{FileSystem, Volume};

/// `preload.c` resolves the names that end with this.
pub const DOMAIN: &str = ".cluster.test";
/// Where a stale name leads.
pub const STALE_ADDRESS: [u8; 4] = [127, 0, 0, 2];
/// etcd preallocates two log files.
const ETCD_EXTRA_MIB: u64 = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The host reports this many CPUs.
    Cpus(u16),
    /// Peers have names, and a lookup takes over two election timeouts. etcd allows three.
    SlowNames,
    /// Peers have names. After a restart, a member's name leads to another member for some seconds.
    StaleNames,
    /// Peers have names, which a process can resolve only some seconds after its start.
    LateNames,
    /// Peers use TLS, and have this round trip.
    Distant(Duration),
    /// 256 open files, 32 GiB of address space, and a cgroup that reports 256 MiB of memory.
    /// etcd maps over 20 GiB while it installs a snapshot.
    Limited,
    /// The environment has names and values that are not UTF-8.
    ForeignBytes,
    /// Each member has a volume of this many MiB.
    SmallVolume(u64, FileSystem),
}

/// A condition, and the name by which the command line selects it.
pub type Named = (&'static str, Condition);

pub const ALL: [Named; 14] = [
    ("1-cpu", Condition::Cpus(1)),
    ("96-cpus", Condition::Cpus(96)),
    ("384-cpus", Condition::Cpus(384)),
    ("slow-names", Condition::SlowNames),
    ("stale-names", Condition::StaleNames),
    ("late-names", Condition::LateNames),
    ("distant", Condition::Distant(Duration::from_millis(100))),
    ("limited", Condition::Limited),
    ("foreign-bytes", Condition::ForeignBytes),
    ("small-volume", Condition::SmallVolume(64, FileSystem::Tmpfs)),
    ("ext4", Condition::SmallVolume(96, FileSystem::Ext4)),
    ("ext4-user", Condition::SmallVolume(96, FileSystem::Ext4AsUser)),
    ("xfs", Condition::SmallVolume(96, FileSystem::Xfs)),
    ("btrfs", Condition::SmallVolume(96, FileSystem::Btrfs)),
];

/// A condition in effect.
#[derive(Clone, Debug)]
pub struct Host {
    pub condition: Condition,
    /// For the files that the test shares with `preload.c`.
    directory: PathBuf,
    volumes: Arc<Mutex<Vec<Result<Volume>>>>,
}

thread_local! {
    static CURRENT: RefCell<Option<Host>> = const { RefCell::new(None) };
}

impl Condition {
    pub fn current() -> Option<Self> {
        Host::current().map(|host| host.condition)
    }

    /// Puts the rest of the calling case under this condition.
    pub fn enter(self, scratch: &Path) -> Result<Host> {
        let host =
            Host { condition: self, directory: scratch.join("condition"), volumes: Arc::default() };
        fs::create_dir_all(&host.directory).context("create the condition's directory")?;
        if self == Self::Limited {
            fs::write(host.directory.join("memory.max"), (256 << 20).to_string())?;
        }
        CURRENT.set(Some(host.clone()));
        Ok(host)
    }

    /// The round trip between the members of the calling case.
    pub fn round_trip() -> Duration {
        match Self::current() {
            Some(Self::Distant(time)) => time,
            _ => Duration::ZERO,
        }
    }

    /// Whether `preload.c` makes this condition. The harness makes the others from outside.
    pub fn needs_preload(self) -> bool {
        !matches!(self, Self::Distant(_) | Self::ForeignBytes | Self::SmallVolume(..))
    }

    pub fn has_names(self) -> bool {
        matches!(self, Self::SlowNames | Self::StaleNames | Self::LateNames)
    }
}

impl Host {
    pub fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Records that a member runs under the condition, as `preload.c` does when it is loaded.
    pub fn note_effect(&self) -> Result<()> {
        fs::write(self.directory.join("loaded"), "").context("record the condition's effect")
    }

    /// False if no member has run under the condition, or a mount has failed.
    pub fn took_effect(&self) -> bool {
        self.directory.join("loaded").exists() && self.volumes.lock().iter().all(Result::is_ok)
    }

    /// The directory that has a member's data directory. That is not the mount point, so a case can move it.
    pub fn volume(&self, directory: &Path, name: &str, binary: &Path) -> PathBuf {
        let Condition::SmallVolume(mib, _) = self.condition else { return directory.to_owned() };
        let path = directory.join(format!("{name}.volume"));
        if !path.exists() {
            let extra = if binary.ends_with("etcd") { ETCD_EXTRA_MIB } else { 0 };
            self.volumes.lock().push(Volume::mount(&path, mib + extra));
        }
        path
    }

    /// The command that starts a member on this host.
    pub fn command(&self, binary: &Path) -> Command {
        if !matches!(self.condition, Condition::SmallVolume(_, FileSystem::Ext4AsUser)) {
            return Command::new(binary);
        }
        // The user may still open the test's files.
        let mut command = Command::new("setpriv");
        command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]);
        command
            .args(["--inh-caps=+dac_override,+fowner", "--ambient-caps=+dac_override,+fowner"])
            .arg(binary);
        command
    }

    /// The environment of a process on this host.
    pub fn variables(&self) -> Vec<(OsString, OsString)> {
        let number = |name: &str, value: u64| (name.into(), value.to_string().into());
        let foreign = || OsString::from_vec(b"M\xfcller".to_vec());
        let mut variables = match self.condition {
            Condition::Cpus(count) => vec![number("HOST_CPUS", count.into())],
            Condition::SlowNames => vec![number("HOST_LOOKUP_MS", 1_200)],
            Condition::StaleNames => vec![number("HOST_STALE_MS", 3_000)],
            Condition::LateNames => vec![number("HOST_UNKNOWN_MS", 2_000)],
            Condition::Distant(_) | Condition::SmallVolume(..) => Vec::new(),
            Condition::Limited => {
                vec![number("HOST_OPEN_FILES", 256), number("HOST_ADDRESS_BYTES", 32 << 30)]
            }
            Condition::ForeignBytes => {
                let names = [foreign(), "LANG".into(), "USER".into(), "ETCD_OWNER".into()];
                names.map(|name| (name, foreign())).to_vec()
            }
        };
        variables.push(("HOST_DIRECTORY".into(), self.directory.clone().into()));
        // Otherwise etcd resolves names without libc.
        variables.push(("GODEBUG".into(), "netdns=cgo".into()));
        variables
    }

    /// Called before the member with this peer URL starts again.
    pub fn note_restart(&self, peer_url: &str) -> Result<()> {
        if let Some(name) = peer_url.split(['/', ':']).find(|part| part.ends_with(DOMAIN)) {
            fs::write(self.directory.join(name), "restarted")?;
        }
        Ok(())
    }
}
