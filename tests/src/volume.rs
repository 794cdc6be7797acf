//! A small file system for a member. Mounting it needs root.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::condition::Condition;

/// The files of other programs.
const FILLER: &str = "filler";
const BALLAST: &str = "ballast";
/// XFS needs this much. A ballast file takes what the case has not asked for.
const IMAGE_EXTRA_MIB: u64 = 320;
/// What ext4 keeps even from root, as a divisor of its size.
const EXT4_INTERNAL_DIVISOR: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    Tmpfs,
    /// Members run as root, and much of the free space is in root's blocks.
    Ext4,
    /// Members run as a user, who cannot use those blocks.
    Ext4AsUser,
    Xfs,
    Btrfs,
}

/// It is unmounted on drop.
#[derive(Debug)]
pub struct Volume {
    path: PathBuf,
    file_system: FileSystem,
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "cannot mount a small disk: {}", text.trim());
    Ok(())
}

impl Volume {
    /// Mounts a volume with `mib` free. It has the file system of the case's condition, or else tmpfs.
    pub fn mount(at: &Path, mib: u64) -> Result<Self> {
        fs::create_dir_all(at)?;
        let file_system = match Condition::current() {
            Some(Condition::SmallVolume(_, file_system)) => file_system,
            _ => FileSystem::Tmpfs,
        };
        let mkfs = match file_system {
            FileSystem::Tmpfs => {
                run(Command::new("mount")
                    .args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "instar-e2e"])
                    .arg(at))?;
                return Ok(Self { path: at.to_owned(), file_system });
            }
            FileSystem::Ext4 | FileSystem::Ext4AsUser => &["mkfs.ext4", "-b4096"][..],
            FileSystem::Xfs => &["mkfs.xfs"],
            FileSystem::Btrfs => &["mkfs.btrfs"],
        };
        // The loop device keeps the image open.
        let image = tempfile::NamedTempFile::new()?;
        image.as_file().set_len((mib + IMAGE_EXTRA_MIB) << 20)?;
        run(Command::new(mkfs[0]).args(&mkfs[1..]).arg("-q").arg(image.path()))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(image.path()).arg(at))?;
        let volume = Self { path: at.to_owned(), file_system };
        // XFS creates no file once it is full.
        File::create(at.join(FILLER))?;
        if let ballast_bytes @ 1.. = volume.free_bytes()?.saturating_sub(mib << 20) {
            fallocate(File::create(at.join(BALLAST))?, FallocateFlags::empty(), 0, ballast_bytes)?;
        }
        Ok(volume)
    }

    /// What a member may still allocate.
    pub fn free_bytes(&self) -> Result<u64> {
        let disk = statvfs(&self.path)?;
        let blocks = match self.file_system {
            FileSystem::Ext4 => disk.f_bfree.saturating_sub(disk.f_blocks / EXT4_INTERNAL_DIVISOR),
            _ => disk.f_bavail,
        };
        Ok(blocks * disk.f_frsize)
    }

    /// Takes the last free byte, as another program might.
    pub fn fill(&self) -> Result<()> {
        let block = vec![0; 64 << 10];
        let mut file = File::options().create(true).append(true).open(self.path.join(FILLER))?;
        while append(&mut file, &block, self.file_system)? {}
        Ok(())
    }

    /// Keeps any further file from being created.
    pub fn use_up_inodes(&self) -> Result<()> {
        ensure!(self.file_system == FileSystem::Tmpfs, "only tmpfs can limit its inodes");
        let disk = statvfs(&self.path)?;
        let options = format!("remount,nr_inodes={}", disk.f_files - disk.f_ffree);
        run(Command::new("mount").args(["-o", &options]).arg(&self.path))
    }

    /// Goes on taking all space that becomes free, until the result is stopped.
    pub fn keep_filling(&self) -> Result<Filler> {
        let (stop, stopped) = mpsc::channel();
        let mut file = File::options().create(true).append(true).open(self.path.join(FILLER))?;
        let (block, file_system) = (vec![0; 64 << 10], self.file_system);
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout) {
                append(&mut file, &block, file_system)?;
            }
            Ok(())
        });
        Ok(Filler { stop, thread })
    }

    /// Returns what `fill` and `keep_filling` have taken.
    pub fn free(&self) -> Result<()> {
        let filler = self.path.join(FILLER);
        match self.file_system {
            FileSystem::Tmpfs => fs::remove_file(filler),
            _ => File::create(filler).map(drop),
        }
        .context("free the volume")
    }
}

/// Returns false if the volume is full. The other program has the same rights as the members.
fn append(file: &mut File, block: &[u8], file_system: FileSystem) -> Result<bool> {
    if file_system == FileSystem::Ext4AsUser && rustix::fs::fstatvfs(&*file)?.f_bavail == 0 {
        return Ok(false);
    }
    match file.write_all(block) {
        Err(error) if error.kind() == ErrorKind::StorageFull => Ok(false),
        written => written.map(|()| true).context("fill the volume"),
    }
}

/// Another program that keeps appending to a file. Dropping it stops it too.
#[derive(Debug)]
pub struct Filler {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Result<()>>,
}

impl Filler {
    pub fn stop(self) -> Result<()> {
        drop(self.stop);
        self.thread.join().ok().context("the filler has panicked")?
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Lazily, because an exiting process may still hold a file. A failure cannot be handled here.
        drop(Command::new("umount").arg("-l").arg(&self.path).status());
    }
}
