//! A small file system for a member. Mounting it needs root.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// The file of another program.
const FILLER: &str = "filler";

/// It is unmounted on drop.
#[derive(Debug)]
pub struct Volume(PathBuf);

impl Volume {
    pub fn mount(at: &Path, mib: u64) -> Result<Self> {
        fs::create_dir_all(at)?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "instar-e2e"]).arg(at);
        let output = mount.output().context("run mount")?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "cannot mount a small disk: {}", text.trim());
        Ok(Self(at.to_owned()))
    }

    /// Takes the last free byte, as another program might.
    pub fn fill(&self) -> Result<()> {
        let mut file = File::options().create(true).append(true).open(self.0.join(FILLER))?;
        let block = vec![0; 1 << 20];
        loop {
            match file.write_all(&block) {
                Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
                written => written.context("fill the volume")?,
            }
        }
    }

    /// Returns what `fill` has taken.
    pub fn free(&self) -> Result<()> {
        fs::remove_file(self.0.join(FILLER)).context("free the volume")
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Lazily, because an exiting process may still hold a file. A failure cannot be handled here.
        drop(Command::new("umount").arg("-l").arg(&self.0).status());
    }
}
