//! Describes the host that the benchmark runs on. Results are meaningless without it.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cluster::Subject;
use crate::options::Program;

/// File systems that keep everything in memory, where an fsync costs nothing.
const NO_DISK: [&str; 2] = ["tmpfs", "ramfs"];

/// One line with the CPU, the kernel, the data directory's file system, and the servers' versions.
///
/// Fails if the data directory is not on a disk.
pub fn describe(directory: &Path, subjects: &[Subject]) -> Result<String> {
    let mounts = fs::read_to_string("/proc/mounts").context("cannot read /proc/mounts")?;
    let file_system = file_system_of(directory, &mounts);
    ensure!(
        !NO_DISK.contains(&file_system),
        "{} is on {file_system}, where fsync is a no-op; set --data-dir to a disk",
        directory.display()
    );
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name"));
    let model = model.map_or("unknown CPU", |model| model.trim_start_matches(['\t', ' ', ':']));
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut line = format!("{cpus} x {model}, Linux {}, {file_system}", kernel.trim());
    for subject in subjects {
        line += &format!("; {} {}", subject.label, version(subject)?);
    }
    Ok(line)
}

/// The file system type of the longest mount point that contains `path`.
fn file_system_of<'a>(path: &Path, mounts: &'a str) -> &'a str {
    let mount = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let (point, kind) = (fields.next()?, fields.next()?);
        path.starts_with(point).then_some((point.len(), kind))
    });
    // Of two mounts on the same point, the later one hides the earlier.
    mount.max_by_key(|(length, _)| *length).map_or("unknown", |(_, kind)| kind)
}

fn version(subject: &Subject) -> Result<String> {
    if subject.program == Program::Floor {
        return Ok("(no work)".into());
    }
    let output = Command::new(&subject.binary).arg("--version").output().with_context(|| {
        format!("cannot run {}; `cargo xtask bench` builds it", subject.binary.display())
    })?;
    let text = String::from_utf8_lossy(&output.stdout);
    let first = text.lines().next().unwrap_or("unknown");
    Ok(first[first.find(|it: char| it.is_ascii_digit()).unwrap_or(0)..].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_mount_determines_the_file_system() {
        let mounts = "/dev/a / ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n/dev/b /tmp/disk xfs rw 0 0\n";
        let kind = |path: &str| file_system_of(Path::new(path), mounts);
        assert_eq!(
            (kind("/home/x"), kind("/tmp/x"), kind("/tmp/disk/x")),
            ("ext4", "tmpfs", "xfs")
        );
        assert_eq!(file_system_of(Path::new("/x"), ""), "unknown");
    }
}
