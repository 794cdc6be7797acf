//! The reasons that a member reports for not being able to run a component.
//!
//! The texts are replicated in readiness reports and quoted in rejections, so they must not change.

use instar_runtime::RuntimeError;

pub(crate) const COMPILER_PANICKED: &str = "the compiler panicked";
pub(crate) const DIGEST_MISMATCH: &str = "the component does not match its digest; upload it again";

/// Why this member cannot run a component. The reason is replicated in its readiness report.
#[derive(Debug, Clone)]
pub(crate) struct Refusal {
    pub reason: String,
    /// Whether the failure is local to this member, which then retries.
    pub is_local: bool,
}

impl Refusal {
    /// A dry run has ended for a reason that says nothing about the machine.
    pub fn aborted(why: impl std::fmt::Display) -> Self {
        let reason = format!("its dry run was aborted: {why}; the member retries automatically");
        Self { reason, is_local: true }
    }
}

impl From<RuntimeError> for Refusal {
    fn from(error: RuntimeError) -> Self {
        let is_local = error.is_local();
        let reason = if is_local {
            format!("{error}; the member retries automatically")
        } else {
            error.to_string()
        };
        Self { reason, is_local }
    }
}

impl From<&str> for Refusal {
    fn from(reason: &str) -> Self {
        Self { reason: reason.to_owned(), is_local: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_compiler_is_local_and_retried() {
        let Refusal { reason, is_local } = RuntimeError::CompilerBusy.into();
        assert!(is_local);
        assert!(reason.contains("busy compiling"), "{reason}");
        assert!(reason.ends_with("the member retries automatically"), "{reason}");
    }
}
