//! Compiles a component that the state needs now, while the caller blocks.

use instar_env::panics;

use super::failure::ApplyFailure;

/// Compiles an active component on a separate thread, for the stack space. Any failure is local to
/// this member: the component is active, so other members have compiled it.
pub fn compile<T: Send + 'static, E: std::fmt::Display + Send + 'static>(
    what: &str,
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, ApplyFailure> {
    let cannot = |reason: &dyn std::fmt::Display| {
        ApplyFailure::CannotRun(format!("{what} cannot be compiled by this member: {reason}"))
    };
    let work = || {
        panics::contain();
        work()
    };
    let thread = instar_env::thread::spawn("compile", work);
    let compiled = thread.map_err(|error| cannot(&error))?.join();
    compiled.map_err(|_| cannot(&"the compiler panicked"))?.map_err(|error| cannot(&error))
}
