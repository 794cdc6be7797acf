//! `faults.log`: a timestamped record of a run's actions, stored next to the members' logs.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};

pub struct FaultLog {
    file: File,
    /// The zero point for times in the fault log and in the lease recordings.
    pub epoch: Instant,
}

impl FaultLog {
    pub fn create(directory: &Path) -> Result<Self> {
        let file = File::create(directory.join("faults.log")).context("create faults.log")?;
        Ok(Self { file, epoch: Instant::now() })
    }

    /// Writes a line with the UTC time of day, as in the members' logs, and the time since `epoch`.
    pub fn note(&self, line: impl AsRef<str>) -> Result<()> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
        let (seconds, millis) = (now.as_secs(), now.subsec_millis());
        let (hour, minute, second) = (seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60);
        let (elapsed, line) = (self.epoch.elapsed().as_secs_f64(), line.as_ref());
        writeln!(&self.file, "{hour:02}:{minute:02}:{second:02}.{millis:03} {elapsed:6.3} {line}")
            .context("write faults.log")
    }
}
