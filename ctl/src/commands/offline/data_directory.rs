//! Commands on the data directory of a stopped member: `defrag --data-dir` and etcdutl's `migrate`.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use instar_etcd::backup::tables;
use instar_storage::{DataDirError, OfflineError, OfflineState};

use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::{go, logging};

/// etcd storage versions as (major, minor): Instar's, and the oldest that etcdutl migrates to.
const STORAGE: (i64, i64) = (3, 7);
const OLDEST: (i64, i64) = (3, 5);
/// The polling interval while a data directory is in use.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub async fn defragment(invocation: Invocation) -> Result<(), Failure> {
    let data_dir = invocation.text("data-dir");
    if data_dir.is_empty() {
        return Err(Failure::error("required flag(s) \"data-dir\" not set"));
    }
    let done = open(&invocation, Path::new(&data_dir)).and_then(OfflineState::defragment);
    done.map_err(|why| {
        Failure::error(format!("Failed to defragment etcd data[{data_dir}] ({why})"))
    })?;
    // Like etcdutl, report success only in the log.
    logging::log("info", "finished defragmenting directory", &[("path", &data_dir)]);
    Ok(())
}

/// etcdutl's `migrate`. Instar has a single storage format, so the migration is either a no-op or
/// unsupported.
pub async fn migrate(invocation: Invocation) -> Result<(), Failure> {
    let missing: Vec<String> = ["data-dir", "target-version"]
        .into_iter()
        .filter(|name| !invocation.is_given(name))
        .map(|name| format!("{name:?}"))
        .collect();
    if !missing.is_empty() {
        let message = format!("required flag(s) {} not set", missing.join(", "));
        return Err(Failure::error(message));
    }
    let target = target_version(&invocation.text("target-version"))?;
    let data_dir = invocation.text("data-dir");
    open(&invocation, Path::new(&data_dir)).map_err(|why| Failure::error(why.to_string()))?;
    let (major, minor) = target;
    if target == STORAGE {
        let version = format!("{major}.{minor}");
        logging::log("info", "storage version up-to-date", &[("storage-version", &version)]);
        return Ok(());
    }
    let plan = if major == STORAGE.0 {
        format!("version \"{major}.{minor}.0\" is not supported")
    } else {
        "changing major storage version is not supported".to_owned()
    };
    let hint = "Instar has a single storage format; to move to an older etcd, restore a snapshot with etcd \
     3.7's etcdutl and migrate the result";
    let failure = Failure::error(format!("cannot create migration plan: {plan}"));
    Err(if target < STORAGE { failure.with_hint(hint) } else { failure })
}

fn target_version(text: &str) -> Result<(i64, i64), Failure> {
    let parts: Vec<&str> = text.split('.').collect();
    let [major, minor] = parts[..] else {
        let quoted = go::quote(text.as_bytes());
        return Err(Failure::arguments(format!(
            "wrong target version format, expected \"X.Y\", got {quoted}"
        )));
    };
    let number = |part| {
        go::parse_signed(part, 10)
            .map_err(|why| Failure::arguments(format!("failed to parse target version: {why}")))
    };
    match (number(major)?, number(minor)?) {
        target if target < OLDEST => {
            let (major, minor) = target;
            Err(Failure::arguments(format!(
                "target version \"{major}.{minor}\" not supported. Minimal \"3.5\""
            )))
        }
        target => Ok(target),
    }
}

/// Locks and opens a data directory. etcdutl waits up to `--timeout` for the lock, or indefinitely
/// if that is 0. instarctl has no such flag and does not wait.
pub fn open(invocation: &Invocation, path: &Path) -> Result<OfflineState, OfflineError> {
    let tables = tables();
    let lock_timeout = match invocation.duration("timeout") {
        _ if invocation.root.name != "etcdutl" => Duration::ZERO,
        timeout if timeout.is_zero() => Duration::MAX,
        timeout => timeout,
    };
    let began = Instant::now();
    let mut logged = false;
    loop {
        match OfflineState::open(path, &tables) {
            Err(OfflineError::DataDir(DataDirError::InUse(_)))
                if began.elapsed() < lock_timeout => {}
            opened => return opened,
        }
        if !logged {
            let path = path.display().to_string();
            logging::log("info", "waiting for a data directory in use", &[("path", &path)]);
            logged = true;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_version_errors_match_etcdutl() {
        assert_eq!(target_version("3.7"), Ok((3, 7)));
        assert_eq!(target_version("4.0"), Ok((4, 0)));
        let (major, minor) = STORAGE;
        assert_eq!(format!("{major}.{minor}.0"), instar_config::ETCD_CLUSTER_VERSION);
        for (text, reason) in [
            ("3", "wrong target version format, expected \"X.Y\", got \"3\""),
            ("3.6.1", "wrong target version format, expected \"X.Y\", got \"3.6.1\""),
            (
                "x.6",
                "failed to parse target version: strconv.ParseInt: parsing \"x\": invalid syntax",
            ),
            ("3.4", "target version \"3.4\" not supported. Minimal \"3.5\""),
        ] {
            assert_eq!(target_version(text), Err(Failure::arguments(reason)));
        }
    }
}
