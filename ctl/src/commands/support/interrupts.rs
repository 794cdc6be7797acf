//! Handles SIGINT and SIGTERM.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

/// A stream of SIGINT and SIGTERM signals.
#[derive(Debug)]
pub struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
}

impl Interrupts {
    /// Installs the handlers. From then on, these signals no longer terminate the process.
    pub fn install() -> Result<Self, Failure> {
        let interrupt = SignalKind::interrupt();
        let terminate = SignalKind::terminate();
        Ok(Self { interrupt: signal(interrupt)?, terminate: signal(terminate)? })
    }

    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Waits for SIGINT or SIGTERM.
pub async fn interrupted() -> Result<(), Failure> {
    Interrupts::install()?.next().await;
    Ok(())
}
