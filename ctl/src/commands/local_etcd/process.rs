//! Finds the running etcd members in `/proc`, and reads how each was started.
//!
//! That works for every installer and container runtime, as root or as etcd's user.

use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use instar_etcd::rehearsal::{EtcdFlags, Paths};

use crate::failure::Failure;
use crate::go;

/// etcd's binary also runs these, which are not members.
const PROXIES: [&str; 2] = ["gateway", "grpc-proxy"];

#[derive(Clone, Copy)]
pub struct Process {
    pub id: u64,
}

/// The processes whose program has etcd's name, in the order of their IDs.
pub fn all() -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut found = Vec::from_iter(ids.map(|id| Process { id }).filter(|it| it.is_member()));
    found.sort_by_key(|it| it.id);
    found
}

/// The process that has this directory's database open, under whichever path.
pub fn with_data_dir(data_dir: &Path) -> Option<Process> {
    let database = identity(&data_dir.join("member/snap/db"))?;
    all().into_iter().find(|process| {
        let mut files = fs::read_dir(process.path("fd")).into_iter().flatten().flatten();
        files.any(|file| identity(&file.path()) == Some(database))
    })
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|it| (it.dev(), it.ino()))
}

/// Also accepts a name with a version, such as `etcd-3.5`.
pub fn is_etcd(program: &Path) -> bool {
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    let is_version =
        |it: &str| it.trim_start_matches('v').starts_with(|c: char| c.is_ascii_digit());
    name == "etcd" || name.strip_prefix("etcd-").is_some_and(is_version)
}

impl Process {
    fn path(self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.id).into()
    }

    fn is_member(self) -> bool {
        // The process may have exited.
        let words = self.words("cmdline").unwrap_or_default();
        let is_proxy = words.get(1).is_some_and(|it| PROXIES.contains(&it.as_str()));
        words.first().is_some_and(|it| is_etcd(it.as_ref())) && !is_proxy
    }

    fn unreadable(self, name: &str) -> impl FnOnce(std::io::Error) -> Failure {
        let path = self.path(name);
        move |error| {
            Failure::error(go::path_error("open", &path.to_string_lossy(), &error))
                .with_hint("check the process ID, and run this as root or as etcd's user")
        }
    }

    fn words(self, name: &str) -> Result<Vec<String>, Failure> {
        let bytes = fs::read(self.path(name)).map_err(self.unreadable(name))?;
        Ok(String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect())
    }

    pub fn flags(self) -> Result<EtcdFlags, Failure> {
        let arguments = self.words("cmdline")?.into_iter().skip(1).collect();
        let environment = self.words("environ")?;
        let variables = environment.iter().filter_map(|it| it.split_once('='));
        let variables = variables.filter(|(name, _)| name.starts_with("ETCD_"));
        let variables = variables.map(|(name, value)| (name.into(), value.into())).collect();
        Ok(EtcdFlags { arguments, variables, paths: self.paths()?, data_dir: None })
    }

    fn paths(self) -> Result<Paths, Failure> {
        let link = |name| self.path(name).read_link().map_err(self.unreadable(name));
        // Both links have the path from this process's root, if it leads there, or else from that of their mounts.
        let (own_root, directory) = (link("root")?, link("cwd")?);
        let working_directory =
            Path::new("/").join(directory.strip_prefix(&own_root).unwrap_or(&directory));
        let has_our_mounts =
            Path::new("/proc/self/ns/mnt").read_link().ok() == Some(link("ns/mnt")?);
        let root = if has_our_mounts { own_root } else { self.path("root") };
        Ok(Paths::Process { root, working_directory })
    }
}

/// Shows what tells the members on a host apart. The other flags may hold secrets.
impl fmt::Display for Process {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "--pid={}", self.id)?;
        match self.flags().ok().and_then(|flags| flags.settings().ok()) {
            Some(settings) => write!(formatter, " (data in {})", settings.data_dir().display()),
            None => Ok(()),
        }
    }
}
