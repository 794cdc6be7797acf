//! Builds the real etcd binaries from the Go module in `tests/etcd`, which pins their version,
//! and the programs of older releases from the modules beside it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Each Go package and the name of its binary.
const PACKAGES: [(&str, &str); 4] = [
    ("go.etcd.io/etcd/server/v3", "etcd"),
    ("go.etcd.io/etcd/etcdctl/v3", "etcdctl"),
    ("go.etcd.io/etcd/etcdutl/v3", "etcdutl"),
    ("go.etcd.io/etcd/v3/tools/benchmark", "benchmark"),
];

/// The paths of the built binaries.
#[derive(Clone, Debug)]
pub struct Programs {
    pub server: PathBuf,
    pub etcdctl: PathBuf,
    pub etcdutl: PathBuf,
    pub benchmark: PathBuf,
}

/// Why the binaries could not be built.
#[derive(Debug, thiserror::Error)]
pub enum EtcdError {
    /// Go is not installed.
    #[error("cannot run go ({0}); install Go 1.27 or later")]
    NoGo(std::io::Error),
    /// The build failed. `message` is Go's output.
    #[error("go build of {package} failed: {message}")]
    Build { package: &'static str, message: String },
}

/// Builds the binaries into the target directory. Takes under a second if they are up to date.
pub fn programs() -> Result<Programs, EtcdError> {
    let target = target_dir().join("etcd-3.7.5");
    for (package, name) in PACKAGES {
        build("etcd", package, &target.join(name))?;
    }
    let [server, etcdctl, etcdutl, benchmark] = PACKAGES.map(|(_, name)| target.join(name));
    Ok(Programs { server, etcdctl, etcdutl, benchmark })
}

/// A release of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// The only one whose clusters Instar does not take over.
    V3_4,
    V3_5_0,
    /// One of the releases that leave stale members in their database.
    V3_5_15,
    V3_5,
    V3_6,
    /// The release of `programs`.
    V3_7,
}

impl Release {
    /// The newest release of each minor version that Instar takes over.
    pub const ALL: [Self; 3] = [Self::V3_5, Self::V3_6, Self::V3_7];
    /// The same without the release of `programs`.
    pub const OLDER: [Self; 2] = [Self::V3_5, Self::V3_6];

    /// The release that a cluster is upgraded to.
    pub fn next(self) -> Option<Self> {
        [Self::V3_5_15].into_iter().chain(Self::ALL).find(|release| *release > self)
    }

    pub fn minor(self) -> u32 {
        match self {
            Self::V3_4 => 4,
            Self::V3_5_0 | Self::V3_5_15 | Self::V3_5 => 5,
            Self::V3_6 => 6,
            Self::V3_7 => 7,
        }
    }

    /// The server's binary, built once per run, or the build error.
    pub fn server(self) -> Result<PathBuf, String> {
        self.program(Tool::Server)
    }

    /// The same for its `etcdctl`, which has that release's Go client. The module of 3.5.15 has none.
    pub fn etcdctl(self) -> Result<PathBuf, String> {
        self.program(Tool::Etcdctl)
    }

    fn program(self, tool: Tool) -> Result<PathBuf, String> {
        type Built = OnceLock<Result<PathBuf, String>>;
        static BUILT: [[Built; 3]; 5] = [const { [const { OnceLock::new() }; 3] }; 5];
        let (package, name) = PACKAGES[tool as usize];
        let (module, directory) = match self {
            Self::V3_4 => ("etcd-3.4", "etcd-3.4.13"),
            Self::V3_5_0 => ("etcd-3.5.0", "etcd-3.5.0"),
            Self::V3_5_15 => ("etcd-3.5.15", "etcd-3.5.15"),
            Self::V3_5 => ("etcd-3.5", "etcd-3.5.37"),
            Self::V3_6 => ("etcd-3.6", "etcd-3.6.18"),
            Self::V3_7 => {
                return crate::cluster::etcd_programs().map(|it| it.server.with_file_name(name));
            }
        };
        let package = match (self, tool) {
            (Self::V3_4, Tool::Server) => "go.etcd.io/etcd",
            (Self::V3_4, Tool::Etcdctl) => "go.etcd.io/etcd/etcdctl",
            _ => package,
        };
        let built = BUILT[self as usize][tool as usize].get_or_init(|| {
            let binary = target_dir().join(directory).join(name);
            build(module, package, &binary).map(|()| binary).map_err(|error| error.to_string())
        });
        built.clone()
    }
}

/// An index into `PACKAGES`.
#[derive(Clone, Copy)]
enum Tool {
    Server,
    Etcdctl,
    Etcdutl,
}

/// The `etcdutl` of 3.5.15, built once per run, or the build error.
pub fn etcdutl_3_5() -> Result<PathBuf, String> {
    Release::V3_5_15.program(Tool::Etcdutl)
}

/// The program in `tests/etcd/exchanges`, built once per run, or the build error.
pub fn exchanges() -> Result<PathBuf, String> {
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let built = BUILT.get_or_init(|| {
        let binary = target_dir().join("etcd-3.7.5/exchanges");
        build("etcd", "./exchanges", &binary).map(|()| binary).map_err(|error| error.to_string())
    });
    built.clone()
}

/// Builds a package of the Go module in the directory `module` of this crate.
fn build(module: &str, package: &'static str, binary: &Path) -> Result<(), EtcdError> {
    let mut build = Command::new("go");
    build.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(module));
    let output = build.arg("build").arg("-o").arg(binary).arg(package).output();
    let output = output.map_err(EtcdError::NoGo)?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(EtcdError::Build { package, message });
    }
    Ok(())
}

/// Cargo's target directory, found from the running binary in `<target>/<profile>`.
pub fn target_dir() -> PathBuf {
    let program = std::env::current_exe().unwrap_or_default();
    let above = program.ancestors().find(|path| path.join("CACHEDIR.TAG").exists());
    let fallback = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../target");
    above.map_or_else(fallback, Path::to_path_buf)
}
