//! Runs the Kubernetes control plane, and Kubernetes' own tests, on Instar.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use crate::setup::{self, at};
use crate::{e2e, go};

const API_SERVER: &str = "kube-apiserver";
/// The Go module that pins Kubernetes, and lists its programs as tools. conda-forge has no recent release.
const MODULE: &str = "tests/kubernetes";
/// It plays the kubelets of nodes that do not exist.
const KWOK: &str = "sigs.k8s.io/kwok/cmd/kwok@v0.7.0";
const SOAK_MINUTES: u32 = 30;
const SHORTEST_SOAK_MINUTES: u32 = 6;
const SUITES: [&str; 4] = [
    "k8s.io/apiserver/pkg/storage/etcd3",
    "k8s.io/apiserver/pkg/storage/cacher",
    "k8s.io/apiserver/pkg/storage/storagebackend/factory",
    "sigs.k8s.io/controller-runtime/pkg/envtest",
];

/// Builds Kubernetes if needed and runs the test. `--install` only builds it.
pub fn run(options: &[String]) -> Result<(), String> {
    match options {
        // The variable also selects the cases.
        [] => setup::run(e2e::on_test_build()?.env("INSTAR_KUBERNETES", install()?)),
        [option] if option == "--install" => install().map(drop),
        _ => Err(format!("the only option is --install, not {options:?}")),
    }
}

/// Builds Kubernetes' programs unless they are current, and returns their directory.
pub fn install() -> Result<PathBuf, String> {
    let directory = setup::target_directory().join("kubernetes-programs");
    fs::create_dir_all(&directory).map_err(at(&directory))?;
    let go = || {
        let mut go = Command::new("go");
        go.current_dir(setup::workspace().join(MODULE)).env("CGO_ENABLED", "0");
        go
    };
    let version = setup::output(go().args(["list", "-m", "-f={{.Version}}", "k8s.io/kubernetes"]))?;
    eprintln!("building Kubernetes {version}; the first build takes many minutes");
    let mut build = go();
    // The tests measure no speed of Kubernetes, and the build is shorter without optimisation.
    build.args(["build", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false"]);
    let stamp = |package| format!("-X k8s.io/{package}/version.gitVersion={version}");
    build.arg(format!("-ldflags=-s -w {} {}", stamp("component-base"), stamp("client-go/pkg")));
    setup::run(build.arg("-o").arg(&directory).arg("tool")).map(|()| directory)
}

/// Runs the storage tests of the API server and those of controller-runtime's envtest on Instar.
pub fn suites() -> Result<(), String> {
    if !go::is_installed()? {
        return Ok(());
    }
    let (programs, instar) = (install()?, setup::test_directory().join("instar"));
    // One of envtest's tests looks for "etcd" in the path.
    let as_etcd = instar.with_file_name("instar-as-etcd");
    if !as_etcd.is_symlink() {
        symlink("instar", &as_etcd).map_err(at(&as_etcd))?;
    }
    let module = setup::workspace().join(go::KUBERNETES_SUITES);
    let mut test = Command::new("go");
    test.current_dir(&module).env("CGO_ENABLED", "0");
    test.env("INSTAR_BINARY", &instar).env("TEST_ASSET_ETCD", as_etcd);
    test.env("KUBEBUILDER_ASSETS", programs);
    test.env("TEST_ASSET_KUBE_APISERVER", module.join(API_SERVER));
    // One package at a time, because the tests have timeouts.
    setup::run(test.args(["test", "-vet=off", "-count=1", "-p=1", "-timeout=30m"]).args(SUITES))
}

/// `[MINUTES]`. Runs the soak on the release build, and then on etcd.
pub fn soak(options: &[String]) -> Result<(), String> {
    let minutes = match options {
        [] => Some(SOAK_MINUTES),
        [minutes] => minutes.parse().ok().filter(|&minutes| minutes >= SHORTEST_SOAK_MINUTES),
        _ => None,
    };
    let minutes = minutes.ok_or_else(|| {
        format!("usage: cargo xtask soak [MINUTES], with at least {SHORTEST_SOAK_MINUTES}")
    })?;
    let (programs, directory) = (install()?, setup::target_directory().join("kwok"));
    setup::run(Command::new("go").args(["install", KWOK]).env("GOBIN", &directory))?;
    for subject in ["instar", "etcd"] {
        let mut test = e2e::on_release_build()?;
        test.env("INSTAR_KUBERNETES", &programs).env("INSTAR_KWOK", directory.join("kwok"));
        setup::run(
            test.env("INSTAR_TEST_SUBJECT", subject).env("INSTAR_CAMPAIGN", minutes.to_string()),
        )?;
    }
    Ok(())
}
