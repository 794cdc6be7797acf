//! The steps of a start that the server shares with the take-over.

pub mod allocator;
pub(crate) mod checks;
mod error;
pub(crate) mod process;
pub(crate) mod settings;
pub(crate) mod systemd;
pub(crate) mod threads;

pub use self::error::StartupError;
