//! Lets work without timeouts use the CPU time that tests leave while they wait.

use std::process::Command;

use crate::setup;

/// Gives the calling thread, and every process that it starts, the lowest priority. On Linux, each
/// thread has a priority of its own. Without one, the work is still right, but may slow the tests.
pub fn lower() {
    if let Err(error) = try_lower() {
        eprintln!("background work keeps its priority: {error}");
    }
}

fn try_lower() -> Result<(), String> {
    let link = "/proc/thread-self".as_ref();
    let thread = std::fs::read_link(link).map_err(setup::at(link))?;
    let id = thread.file_name().unwrap_or_default();
    setup::output(Command::new("renice").args(["19", "-p"]).arg(id)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_children_of_the_calling_thread_get_the_lowest_priority() {
        let of_a_child = || setup::output(&mut Command::new("nice")).unwrap();
        let before = of_a_child();
        let lowered = std::thread::spawn(move || try_lower().map(|()| of_a_child()));
        assert_eq!(lowered.join().unwrap().as_deref(), Ok("19"));
        assert_eq!(of_a_child(), before);
    }
}
