//! Divides `--cache-bytes` among the caches. A low memory limit (by default, the limit of the process's
//! cgroup) lowers the default cache size, and the budgets for data in flight.
//!
//! These sizes affect only speed, never the result of an entry, so members may differ in them. The memory itself
//! affects an entry only as the leader has logged it (`Command.least_memory_mib`).

use std::ops::RangeInclusive;
use std::path::Path;

use super::error::ConfigError;
use crate::limits;

/// The sizes of a member's caches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caches {
    /// The bound on all of them together.
    pub total_bytes: usize,
    /// What they have together while the store is small. With the flag, that is all of it.
    pub initial_bytes: usize,
    /// `--memory-limit-bytes`, or else the limit of the control group, if it has one.
    pub memory_limit_bytes: Option<u64>,
}

impl Default for Caches {
    fn default() -> Caches {
        Caches {
            total_bytes: limits::CACHE_BYTES,
            initial_bytes: limits::INITIAL_CACHE_BYTES,
            memory_limit_bytes: None,
        }
    }
}

impl Caches {
    /// `given` is the flag's value, where 0 selects the default.
    pub(super) fn new(given: u64, memory_limit_bytes: Option<u64>) -> Result<Caches, ConfigError> {
        let least = limits::MIN_CACHE_BYTES as u64;
        let bytes = match (given, memory_limit_bytes) {
            (0, limit) => (limit.unwrap_or(u64::MAX) / limits::CACHE_MEMORY_DIVISOR)
                .clamp(least, limits::CACHE_BYTES as u64),
            (bytes, _) if bytes < least => return Err(ConfigError::CacheTooSmall { bytes, least }),
            (bytes, Some(limit)) if bytes >= limit => {
                return Err(ConfigError::CacheTooLarge { bytes, limit });
            }
            (bytes, _) => bytes,
        };
        let total_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let initial_bytes =
            if given == 0 { total_bytes.min(limits::INITIAL_CACHE_BYTES) } else { total_bytes };
        Ok(Caches { total_bytes, initial_bytes, memory_limit_bytes })
    }

    /// The cache of the state file: half, by the size of the file. Its write-behind queue takes another
    /// quarter.
    pub fn state_bytes(&self) -> RangeInclusive<usize> {
        self.initial_bytes / 2..=self.total_bytes / 2
    }

    /// The newest entries of the Raft log: an eighth.
    pub fn log_bytes(&self) -> usize {
        self.initial_bytes / 8
    }

    /// Recent watch events and their previous values: an eighth.
    pub fn watch_bytes(&self) -> usize {
        self.initial_bytes / 8
    }

    /// The budget for large requests in flight, and that for the events that wait for slow watchers.
    pub fn message_bytes(&self) -> usize {
        let part = self.memory_bytes().unwrap_or(u64::MAX) / limits::MESSAGE_MEMORY_DIVISOR;
        usize::try_from(part).unwrap_or(usize::MAX).min(limits::IN_FLIGHT_BYTES)
    }

    /// The size of the unsent responses at which the scheduler starts no further large read.
    pub fn in_flight_bytes(&self) -> usize {
        let part = self.memory_limit_bytes.unwrap_or(u64::MAX) / limits::IN_FLIGHT_MEMORY_DIVISOR;
        let part = usize::try_from(part).unwrap_or(usize::MAX);
        part.clamp(limits::MIN_IN_FLIGHT_BYTES, limits::IN_FLIGHT_BYTES)
    }

    /// The member's memory limit, or else the host's memory, if the system shows it.
    pub fn memory_bytes(&self) -> Option<u64> {
        self.memory_limit_bytes.or_else(|| system_bytes("/proc/meminfo", "MemTotal:"))
    }

    /// The memory that large responses share.
    pub fn response_bytes(&self) -> usize {
        let part = self.memory_bytes().unwrap_or(u64::MAX) / limits::IN_FLIGHT_MEMORY_DIVISOR;
        usize::try_from(part).unwrap_or(usize::MAX / 4)
    }

    /// The anonymous memory of this process, which the kernel cannot take back.
    pub fn used_bytes() -> Option<u64> {
        system_bytes("/proc/self/status", "RssAnon:")
    }
}

/// Reads a line such as `MemTotal:  16384 kB`.
fn system_bytes(path: &str, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(path).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// `given` is the flag's value. 0 selects the lowest limit of this process's control group and its
/// ancestors, if there is one and the system shows it.
pub(super) fn memory_limit(given: u64) -> Result<Option<u64>, ConfigError> {
    let least = limits::MIN_MEMORY_LIMIT_BYTES;
    match given {
        0 => Ok(memory_limit_in(|path| std::fs::read_to_string(path).ok())),
        bytes if bytes < least => Err(ConfigError::MemoryLimitTooSmall { bytes, least }),
        bytes => Ok(Some(bytes)),
    }
}

fn memory_limit_in(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let mut limits = Vec::new();
    for mount in mounts.lines().filter_map(Mount::parse) {
        let Some(group) = mount.group(&groups) else { continue };
        for directory in group.ancestors() {
            let text = read(&mount.point.join(directory).join(mount.limit_file()));
            // Without a limit, version 2 has `max`, and version 1 a number just below 2^63.
            let limit = text.and_then(|text| text.trim().parse::<u64>().ok());
            limits.extend(limit.filter(|bytes| *bytes < 1 << 62));
        }
    }
    limits.into_iter().min()
}

/// A mounted hierarchy of control groups that may have the memory controller.
struct Mount<'a> {
    /// The group that appears at `point`. In a container it is often the container's own.
    root: &'a Path,
    point: &'a Path,
    is_version_2: bool,
}

impl<'a> Mount<'a> {
    /// Parses a line of `mountinfo`: see proc_pid_mountinfo(5).
    fn parse(line: &'a str) -> Option<Mount<'a>> {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut paths = mount.split(' ').skip(3).map(Path::new);
        let mut file_system = file_system.split(' ');
        let is_version_2 = match (file_system.next()?, file_system.nth(1)?) {
            ("cgroup2", _) => true,
            ("cgroup", options) if names_memory(options) => false,
            _ => return None,
        };
        Some(Mount { root: paths.next()?, point: paths.next()?, is_version_2 })
    }

    /// The process's group, relative to the mount point. `groups` is `/proc/self/cgroup`.
    fn group<'g>(&self, groups: &'g str) -> Option<&'g Path> {
        let path = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_match =
                if self.is_version_2 { controllers.is_empty() } else { names_memory(controllers) };
            is_match.then_some(path)
        })?;
        Path::new(path).strip_prefix(self.root).ok()
    }

    fn limit_file(&self) -> &'static str {
        if self.is_version_2 { "memory.max" } else { "memory.limit_in_bytes" }
    }
}

fn names_memory(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let process = [("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)];
        memory_limit_in(|path| {
            let found = process.iter().chain(files).find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn lowest_limit_of_the_group_and_its_ancestors_counts() {
        let files = [
            ("/sys/fs/cgroup/pods/memory.max", "900\n"),
            ("/sys/fs/cgroup/pods/a/memory.max", "500\n"),
            ("/sys/fs/cgroup/pods/a/b/memory.max", "max\n"),
            ("/sys/fs/cgroup/other/memory.max", "100\n"),
        ];
        assert_eq!(limit("0::/pods/a/b\n", V2, &files), Some(500));
        assert_eq!(limit("0::/pods/c\n", V2, &files), Some(900));
        assert_eq!(limit("0::/\n", V2, &files), None);
        // In a cgroup namespace, the container's group is the root.
        assert_eq!(limit("0::/\n", V2, &[("/sys/fs/cgroup/memory.max", "700\n")]), Some(700));
    }

    #[test]
    fn version_1_is_read_relative_to_the_mounted_group() {
        let mounts = "1 0 0:1 /docker/a /cg/cpu ro - cgroup cgroup rw,cpu\n\
                      2 0 0:2 /docker/a /cg/memory ro - cgroup cgroup rw,memory\n\
                      3 0 0:3 / /cg/unified ro - cgroup2 cgroup2 rw\n";
        let groups = "5:cpu:/other\n4:memory:/docker/a\n0::/\n";
        let of = |text| limit(groups, mounts, &[("/cg/memory/memory.limit_in_bytes", text)]);
        assert_eq!(of("4096\n"), Some(4096));
        assert_eq!(of("9223372036854771712\n"), None);
    }

    #[test]
    fn missing_or_malformed_files_mean_no_limit() {
        assert_eq!(memory_limit_in(|_| None), None);
        assert_eq!(limit("nonsense", "a - b\n - cgroup2 x y", &[]), None);
        assert_eq!(limit("0::/", V2, &[("/sys/fs/cgroup/memory.max", "-1")]), None);
    }

    #[test]
    fn memory_limit_lowers_the_default_and_bounds_the_flag() {
        let mebibytes = |given: u64, limit: Option<u64>| {
            let caches = Caches::new(given << 20, limit.map(|limit| limit << 20));
            caches.map(|caches| caches.total_bytes >> 20).map_err(|error| error.to_string())
        };
        let defaults = [None, Some(8_192), Some(256), Some(16)].map(|limit| mebibytes(0, limit));
        assert_eq!(defaults, [Ok(48), Ok(48), Ok(32), Ok(8)]);
        assert_eq!(mebibytes(200, Some(256)), Ok(200));
        assert!(mebibytes(256, Some(256)).is_err_and(|error| error.contains("memory limit")));
        assert!(mebibytes(7, None).is_err_and(|error| error.contains("at least 8388608")));
    }
}
