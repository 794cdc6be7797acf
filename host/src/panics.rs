//! What a panic ends: the process. Without one of its threads or tasks a member would be half alive, and others would go on
//! relying on it.
//!
//! What is done for one client, or to try out a component, is contained: it alone ends, and whoever waits for it is told.
//! That is so on threads that do nothing else, or else `lasting` says what has to outlive them.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::{panic, process};

use instar_config::logging::Flusher;

const EXIT_CODE: i32 = 1;

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Has panics logged from now on, and end the process where they are not contained.
pub fn end_process(log: Flusher) {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        // To stderr, with a backtrace if the environment asks for one: it may be the log's own thread that panics.
        report(info);
        let thread = std::thread::current();
        let thread = thread.name().unwrap_or_default();
        let location = info.location().map(ToString::to_string).unwrap_or_default();
        let reason = info.payload_as_str().unwrap_or_default();
        if IS_CONTAINED.get() {
            tracing::error!(thread, "panicked at {location}: {reason}");
            return;
        }
        tracing::error!(
            fatal = true,
            thread,
            "panicked at {location}, and the process ends: {reason}"
        );
        log.flush();
        process::exit(EXIT_CODE);
    }));
}

/// Contains panics of this thread from now on.
pub fn contain() {
    IS_CONTAINED.set(true);
}

/// What a lasting task does for one client. None if it has panicked.
pub fn contained<T>(work: impl FnOnce() -> T) -> Option<T> {
    let was_contained = IS_CONTAINED.replace(true);
    let done = panic::catch_unwind(panic::AssertUnwindSafe(work));
    IS_CONTAINED.set(was_contained);
    done.ok()
}

/// A task that must not end by itself, on a thread whose panics are contained: its own ends the process.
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

    /// What the process is to do that this test starts: itself, since a process can end only once.
    const PART: &str = "INSTAR_TEST_PANICS";

    fn play(part: &str) {
        let log = logging::set_up(&LogConfig {
            level: LogLevel::Info,
            format: LogFormat::Json,
            outputs: vec![LogOutput::Stderr],
            rotation: None,
        });
        let log = log.expect("a log");
        end_process(log.clone());
        let part = part.to_owned();
        let thread = thread::Builder::new().name("part".to_owned()).spawn(move || {
            if part != "thread" {
                contain();
            }
            if part == "lasting" {
                lasting(async { panic!("as it was told") }).now_or_never();
            }
            if part == "within lasting" {
                lasting(async { contained(|| panic!("as it was told")) }).now_or_never();
            }
            panic!("as it was told");
        });
        assert!(thread.expect("a thread").join().is_err());
        log.flush();
    }

    #[test]
    fn a_panic_ends_the_process_unless_it_is_contained() {
        if let Ok(part) = env::var(PART) {
            return play(&part);
        }
        let name = "panics::tests::a_panic_ends_the_process_unless_it_is_contained";
        for (part, code, level) in [
            ("thread", EXIT_CODE, "fatal"),
            ("lasting", EXIT_CODE, "fatal"),
            ("within lasting", 0, "error"),
            ("request", 0, "error"),
        ] {
            let mut process = Command::new(env::current_exe().expect("this program"));
            let process = process.args(["--exact", name, "--nocapture"]).env(PART, part);
            let output = process.output().expect("it runs");
            let told = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(code), "{part}: {told}");
            let begin = format!(r#"{{"level":"{level}""#);
            let mut lines = told.lines().filter(|line| line.starts_with(&begin));
            let line = lines.next().unwrap_or_else(|| panic!("{part}: {told}"));
            assert!(
                line.contains("as it was told") && line.contains(r#""thread":"part""#),
                "{line}"
            );
        }
    }
}
