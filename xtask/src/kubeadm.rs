//! Gathers the programs and images for `tests/kubeadm`, which runs a real Kubernetes node in
//! namespaces of its own.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::setup;
use crate::skip::skip;
use crate::{container, dist, go, kubernetes, released};

const DIRECTORY: &str = "tests/kubeadm";
/// The etcd whose data Instar takes over.
const ETCD_MODULE: &str = "tests/etcd-3.6";
const ETCD_PACKAGE: &str = "go.etcd.io/etcd/server/v3";
/// The exit status with which the test reports that this host cannot run it.
const CANNOT_RUN: i32 = 77;

/// `scenarios` selects some of them by name.
pub fn run(scenarios: &[String]) -> Result<(), String> {
    if !go::is_installed()? {
        return Ok(());
    }
    let test = || {
        let mut python = Command::new("python3");
        python.arg("-B").arg(setup::workspace().join(DIRECTORY).join("run.py"));
        python
    };
    let checked = test().arg("--check").output();
    match checked {
        Err(error) => return skip(&format!("cannot start python3: {error}")),
        Ok(output) if output.status.code() == Some(CANNOT_RUN) => {
            return skip(String::from_utf8_lossy(&output.stdout).trim());
        }
        Ok(_) => {}
    }
    let programs = [
        setup::conda_program("coredns", "coredns", &["coredns"])?,
        crate::manifests::helm()?,
        setup::seaweedfs()?,
    ];
    let Some(programs) = programs.into_iter().collect::<Option<Vec<PathBuf>>>() else {
        return skip("install micromamba, to have CoreDNS, Helm and SeaweedFS downloaded");
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = programs.iter().filter_map(|program| program.parent().map(Path::to_owned));
    let directories = [kubernetes::install()?].into_iter().chain(directories);
    let path = std::env::join_paths(directories.chain(std::env::split_paths(&path)));
    let work = setup::target_directory().join("kubeadm-test");
    gather(&work)?;
    let mut test = test();
    test.env("PATH", path.map_err(|error| error.to_string())?);
    setup::run(test.arg("--work").arg(work).args(scenarios))
}

/// Writes what the images are made of, and the newest release's chart.
fn gather(work: &Path) -> Result<(), String> {
    setup::build_for_tests(&["--bins"])?;
    let builds = [("current", setup::test_directory()), ("released", released::programs(None)?)];
    for (name, directory) in builds {
        container::lay_out(
            &dist::Programs { directory, is_static: false, emulator: None },
            &work.join(name),
        )?;
    }
    let mut chart = Command::new("git");
    chart.current_dir(setup::workspace()).args(["archive", "--format=tar.gz", "--prefix=instar/"]);
    chart.arg("--output").arg(work.join("released-chart.tgz"));
    setup::run(chart.arg(format!("{}:compose/helm/instar", released::find(None)?)))?;
    let mut etcd = Command::new("go");
    etcd.current_dir(setup::workspace().join(ETCD_MODULE)).args(["build", "-o"]);
    setup::run(etcd.arg(work.join("etcd")).arg(ETCD_PACKAGE))
}
