//! Tests the alerting rules in `compose/` with Prometheus's `promtool`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::setup::{self, at};
use crate::skip::skip;

const RULES: [&str; 2] = ["compose/alerts.yaml", "compose/standby-alerts.yaml"];
const TESTS: &str = "compose/alerts.test.yaml";
/// Since Debian 13, promtool has a package of its own. conda-forge's Prometheus lacks it.
const PACKAGES: [&str; 2] = ["promtool", "prometheus"];

pub fn run() -> Result<(), String> {
    check_that_each_alert_is_tested()?;
    let Some(promtool) = promtool()? else {
        return skip("promtool not found; install it, or apt-get to have it downloaded");
    };
    setup::run(
        Command::new(promtool).current_dir(setup::workspace()).args(["test", "rules", TESTS]),
    )
}

fn check_that_each_alert_is_tested() -> Result<(), String> {
    let read = |file| {
        let path = setup::workspace().join(file);
        fs::read_to_string(&path).map_err(at(&path))
    };
    let rules = RULES.into_iter().map(read).collect::<Result<String, _>>()?;
    let tests = read(TESTS)?;
    let mut alerts = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    match alerts.find(|alert| !tests.contains(&format!("- alertname: {alert}\n"))) {
        Some(alert) => Err(format!("{TESTS} has no test in which {alert} fires")),
        None => Ok(()),
    }
}

/// Finds promtool in `PATH`, or else unpacks Debian's package below `target`. That needs no root, and
/// starts no service. `None` on a system without apt.
fn promtool() -> Result<Option<PathBuf>, String> {
    if setup::has("promtool") {
        return Ok(Some("promtool".into()));
    }
    let directory = setup::target_directory().join("promtool");
    let program = directory.join("usr/bin/promtool");
    if program.is_file() {
        return Ok(Some(program));
    }
    if !setup::has("apt-get") {
        return Ok(None);
    }
    // The system's package lists may be missing or stale, and only root may update them.
    let lists = directory.join("lists");
    fs::create_dir_all(lists.join("partial")).map_err(at(&lists))?;
    let apt = |arguments: &[&str]| {
        let mut apt = Command::new("apt-get");
        apt.current_dir(&directory).arg("-o").arg(format!("Dir::State::Lists={}", lists.display()));
        setup::output(
            apt.arg("-o").arg(format!("Dir::Cache={}", directory.display())).args(arguments),
        )
    };
    apt(&["update"])?;
    apt(&["download", PACKAGES[0]]).or_else(|_| apt(&["download", PACKAGES[1]]))?;
    for entry in fs::read_dir(&directory).map_err(at(&directory))? {
        let path = entry.map_err(at(&directory))?.path();
        if path.extension().is_some_and(|extension| extension == "deb") {
            setup::run(Command::new("dpkg-deb").arg("--extract").arg(&path).arg(&directory))?;
        }
    }
    fs::remove_dir_all(&lists).map_err(at(&lists))?;
    Ok(Some(program))
}
