//! The panic policy: a panic exits the process. Otherwise a member that lost a thread or task would keep
//! running without working correctly, and its peers would keep relying on it.
//!
//! The exception is work for a single client, or for validating a component. Such a panic is
//! *contained*: only that work fails, and its caller gets an error. Threads dedicated to such work
//! call [`contain`]; an essential task on such a thread is wrapped in [`lasting`].

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::{panic, process};

const EXIT_CODE: i32 = 1;

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Installs a hook that logs every panic, and exits the process unless the panic is contained.
pub fn install_hook(flush_log: impl Fn() + Send + Sync + 'static) {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        // The default hook writes to stderr, with a backtrace if enabled. This matters if the
        // logging thread itself panics.
        report(info);
        let thread = std::thread::current();
        let thread = thread.name().unwrap_or_default();
        let location = info.location().map(ToString::to_string).unwrap_or_default();
        let reason = info.payload_as_str().unwrap_or_default();
        if IS_CONTAINED.get() {
            tracing::error!(thread, "panicked at {location}: {reason}");
            return;
        }
        tracing::error!(fatal = true, thread, "panicked at {location}, exiting: {reason}");
        flush_log();
        process::exit(EXIT_CODE);
    }));
}

/// Contains all further panics of this thread.
pub fn contain() {
    IS_CONTAINED.set(true);
}

/// Runs one client's work inside an essential task, with panics contained. `None` if it panicked.
pub fn contained<T>(work: impl FnOnce() -> T) -> Option<T> {
    let was_contained = IS_CONTAINED.replace(true);
    let done = panic::catch_unwind(panic::AssertUnwindSafe(work));
    IS_CONTAINED.set(was_contained);
    done.ok()
}

/// Wraps an essential task on a thread that contains panics, so that a panic in the task still
/// exits the process.
pub async fn lasting<T>(task: impl Future<Output = T>) -> T {
    let mut task = pin!(task);
    poll_fn(|cx| {
        let is_contained = IS_CONTAINED.replace(false);
        let polled = task.as_mut().poll(cx);
        IS_CONTAINED.set(is_contained);
        polled
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::process::Command;
    use std::thread;

    use futures_util::FutureExt;

    use super::*;
    use instar_config::logging;
    use instar_config::{LogConfig, LogFormat, LogLevel, LogOutput};

    /// Selects the scenario in the child process. The test re-executes itself, because a process
    /// can exit only once.
    const PART: &str = "INSTAR_TEST_PANICS";

    fn run_scenario(part: &str) {
        let log = logging::set_up(&LogConfig {
            level: LogLevel::Info,
            format: LogFormat::Json,
            outputs: vec![LogOutput::Stderr],
            rotation: None,
        });
        let log = log.expect("a log");
        let flusher = log.clone();
        install_hook(move || flusher.flush());
        let part = part.to_owned();
        let thread = thread::Builder::new().name("part".to_owned()).spawn(move || {
            if part != "thread" {
                contain();
            }
            if part == "lasting" {
                lasting(async { panic!("on purpose") }).now_or_never();
            }
            if part == "within lasting" {
                lasting(async { contained(|| panic!("on purpose")) }).now_or_never();
            }
            panic!("on purpose");
        });
        assert!(thread.expect("a thread").join().is_err());
        log.flush();
    }

    #[test]
    fn panic_exits_the_process_unless_contained() {
        if let Ok(part) = env::var(PART) {
            return run_scenario(&part);
        }
        let name = "panics::tests::panic_exits_the_process_unless_contained";
        for (part, code, level) in [
            ("thread", EXIT_CODE, "fatal"),
            ("lasting", EXIT_CODE, "fatal"),
            ("within lasting", 0, "error"),
            ("request", 0, "error"),
        ] {
            let mut process = Command::new(env::current_exe().expect("this program"));
            let process = process.args(["--exact", name, "--nocapture"]).env(PART, part);
            let output = process.output().expect("it runs");
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(code), "{part}: {stderr}");
            let begin = format!(r#"{{"level":"{level}""#);
            let mut lines = stderr.lines().filter(|line| line.starts_with(&begin));
            let line = lines.next().unwrap_or_else(|| panic!("{part}: {stderr}"));
            assert!(line.contains("on purpose") && line.contains(r#""thread":"part""#), "{line}");
        }
    }
}
