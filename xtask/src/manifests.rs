//! Validates the files in `compose/` against the Kubernetes and Compose schemas, and with systemd.
//!
//! The Helm chart is the only source of the Kubernetes objects: the plain manifest is its output.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::setup::{self, at};
use crate::skip::skip;

/// Installed from PyPI below `target`. They include the schemas.
const VALIDATORS: [&str; 2] = ["kubernetes-validate==1.37.0", "check-jsonschema==0.40.0"];
const KUBERNETES: &str = "compose/kubernetes/instar.yaml";
const KUBERNETES_HEADER: &str = "\
# Three members in a StatefulSet: kubectl apply --filename instar.yaml
#
# The image is not in a public registry. Load it onto the nodes (`kind load docker-image instar`),
# or push it to your own registry and set its name below.
#
# Generated from compose/helm/instar by `INSTAR_WRITE_DOCS=1 cargo xtask manifests`.
";
const HELM: [&str; 1] = ["kubernetes-helm=4"];
const CHART: &str = "compose/helm/instar";
/// The chart is checked with each of these files of values.
const VALUES: [&str; 2] = ["values.yaml", "ci/all-values.yaml"];
/// The chart's schema must reject each of these.
const INVALID_VALUES: [&str; 5] = [
    "replicas=0",
    "tls.peer.secretNam=x",
    "persistence.size=8GB",
    "autoJoin=yes",
    "compaction.mode=revision",
];
/// Without a cluster, the chart's defaults render only with this.
const WITHOUT_PEER_TLS: &str = "tls.peer.generate=false";
/// Values without a cluster, and what the chart must ask for. With none, it must render.
const REQUIRED: [(&str, Option<&str>); 5] = [
    ("replicas=3", Some("tls.peer.secretName")),
    ("auth.rootPassword.secretName=r", Some("tls.peer.secretName")),
    ("auth.rootPassword.secretName=r,tls.peer.secretName=p", Some("initialClusterState=new")),
    ("auth.rootPassword.secretName=r,tls.peer.secretName=p,initialClusterState=new", None),
    ("auth.rootPassword.secretName=r,initialClusterState=existing", None),
];
const COMPOSE: &str = "compose/compose.yaml";
/// Each unit in `compose/systemd`, and its binary.
const UNITS: [(&str, &str); 2] = [
    ("instar.service", "/usr/local/bin/instar"),
    ("instar-standby.service", "/usr/local/bin/instarctl"),
];
/// A unit's binary need not be installed, so the check substitutes one that is.
const INSTALLED_PROGRAM: &str = "/bin/true";

/// Runs the checks whose tools are available, and reports the others as skipped.
pub fn run() -> Result<(), String> {
    let directory = setup::target_directory().join("validators");
    let mut manifests = vec![PathBuf::from(KUBERNETES)];
    match helm()? {
        Some(helm) => manifests.extend(chart(&helm)?),
        None => skip(&format!("{CHART} needs helm or micromamba"))?,
    }
    schemas(&directory, &manifests)?;
    if !setup::has("systemd-analyze") {
        return skip("the units in compose/systemd need systemd-analyze");
    }
    UNITS.into_iter().try_for_each(|(name, program)| unit(name, program))
}

/// See `setup::conda_program`.
pub fn helm() -> Result<Option<PathBuf>, String> {
    setup::conda_program("helm", "helm", &HELM)
}

/// The name that Helm gives the packaged chart, if that has Instar's version.
pub const PACKAGE: &str = concat!("instar-", env!("CARGO_PKG_VERSION"), ".tgz");

/// Writes `PACKAGE` to a directory.
pub fn package(directory: &Path) -> Result<(), String> {
    let chart = setup::workspace().join(CHART);
    let file = chart.join("Chart.yaml");
    let text = fs::read_to_string(&file).map_err(at(&file))?;
    for field in ["version", "appVersion"] {
        let expected = format!("{field}: {}", crate::dist::VERSION);
        if !text.lines().any(|line| line == expected) {
            return Err(format!("{CHART}/Chart.yaml needs the line {expected:?}"));
        }
    }
    let Some(helm) = helm()? else { return skip(&format!("{CHART} needs helm or micromamba")) };
    setup::run(Command::new(helm).arg("package").arg(chart).arg("--destination").arg(directory))
}

/// Checks the chart and the manifest that is generated from it. Returns files with its output.
fn chart(program: &Path) -> Result<Vec<PathBuf>, String> {
    let helm = |arguments: &[&str]| {
        let mut helm = Command::new(program);
        helm.current_dir(setup::workspace().join(CHART)).args(arguments);
        helm
    };
    let template = |more: &[&str]| setup::output(helm(&["template", "instar", "."]).args(more));
    let render = |option, value| template(&[option, value, "--set", WITHOUT_PEER_TLS]);
    for (values, required) in REQUIRED {
        match (template(&["--set", values]), required) {
            (Ok(text), None) if text.contains("kind: NetworkPolicy") => {}
            (Err(error), Some(required)) if error.contains(required) => {}
            (result, _) => {
                return Err(format!("{CHART} with {values} needs {required:?}: {result:?}"));
            }
        }
    }
    let mut rendered = Vec::new();
    for (number, values) in VALUES.into_iter().enumerate() {
        let mut lint = helm(&["lint", ".", "--strict", "--quiet", "--values", values]);
        setup::run(lint.args(["--set", WITHOUT_PEER_TLS]))?;
        let file = setup::target_directory().join(format!("chart-{number}.yaml"));
        fs::write(&file, render("--values", values)?).map_err(at(&file))?;
        rendered.push(file);
    }
    for value in INVALID_VALUES {
        if !render("--set", value).is_err_and(|error| error.contains("schema")) {
            return Err(format!("the schema of {CHART} does not reject {value}"));
        }
    }
    let with_all_values = render("--values", VALUES[1])?;
    // Server-side apply rejects a variable that one container has twice.
    if with_all_values.matches("name: ETCD_ZONE").count()
        != with_all_values.matches("kind: StatefulSet").count()
    {
        return Err(format!("{CHART} does not give each member exactly one ETCD_ZONE"));
    }
    if render("--values", VALUES[0])?.contains("--auto-compaction") {
        return Err(format!("{CHART} turns on compaction although it cannot see the cluster"));
    }
    // Without a domain, the manifest works in any namespace.
    plain_manifest(&render("--set", "clusterDomain=")?)?;
    println!("ok -- {CHART}");
    Ok(rendered)
}

/// Compares the plain manifest with the chart's output, or rewrites it.
fn plain_manifest(rendered: &str) -> Result<(), String> {
    // Versions of Helm differ in their blank lines.
    let lines = rendered.lines().filter(|line| !line.is_empty() && !line.starts_with("# Source:"));
    let expected = lines.fold(KUBERNETES_HEADER.to_owned(), |text, line| text + line + "\n");
    let path = setup::workspace().join(KUBERNETES);
    if std::env::var_os("INSTAR_WRITE_DOCS").is_some() {
        fs::write(&path, &expected).map_err(at(&path))?;
    }
    if fs::read_to_string(&path).map_err(at(&path))? == expected {
        Ok(())
    } else {
        Err(format!(
            "{KUBERNETES} differs from the output of {CHART}: INSTAR_WRITE_DOCS=1 cargo xtask \
             manifests"
        ))
    }
}

fn schemas(directory: &Path, manifests: &[PathBuf]) -> Result<(), String> {
    let Some(programs) = setup::python_programs(directory, &VALIDATORS)? else { return Ok(()) };
    let mut kubernetes = Command::new(programs.join("kubernetes-validate"));
    setup::run(kubernetes.current_dir(setup::workspace()).arg("--strict").args(manifests))?;
    let mut compose = Command::new(programs.join("check-jsonschema"));
    let schema = ["--builtin-schema", "vendor.compose-spec", COMPOSE];
    setup::run(compose.current_dir(setup::workspace()).args(schema))
}

fn unit(name: &str, program: &str) -> Result<(), String> {
    let path = format!("compose/systemd/{name}");
    let text = fs::read_to_string(setup::workspace().join(&path));
    let text = text.map_err(|error| format!("{path}: {error}"))?;
    let copy = setup::target_directory().join(name);
    fs::write(&copy, text.replace(program, INSTALLED_PROGRAM))
        .map_err(|error| format!("{}: {error}", copy.display()))?;
    setup::run(Command::new("systemd-analyze").arg("verify").arg(&copy))?;
    println!("ok -- {path}");
    Ok(())
}
