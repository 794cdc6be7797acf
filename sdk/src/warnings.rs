//! The warnings with which `admit` lets a request pass.

use std::cell::RefCell;

use crate::log;

thread_local! {
    /// `None` outside `admit`.
    static WARNINGS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Adds a warning to the request that [`admit`](crate::Module::admit) is inspecting. If `admit`
/// then returns `Ok`, the request proceeds, and the host logs and counts its warnings. In other
/// hooks, this is the same as [`log::warn`].
pub fn warn(message: impl Into<String>) {
    let message = message.into();
    WARNINGS.with_borrow_mut(|warnings| match warnings {
        Some(warnings) => warnings.push(message),
        None => log::warn(message),
    });
}

/// Runs `admit`, and returns its warnings if it succeeds.
pub(crate) fn collect<E>(admit: impl FnOnce() -> Result<(), E>) -> Result<Vec<String>, E> {
    /// Ends the collection even if `admit` panics, which a test can survive.
    struct Collecting;

    impl Drop for Collecting {
        fn drop(&mut self) {
            WARNINGS.set(None);
        }
    }

    WARNINGS.set(Some(Vec::new()));
    let _collecting = Collecting;
    admit().map(|()| WARNINGS.take().unwrap_or_default())
}
