//! Handles SIGINT and SIGTERM.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupt {
    CtrlC,
    Terminate,
}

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
        self.which().await;
    }

    /// Like `next`, and returns the signal.
    pub async fn which(&mut self) -> Interrupt {
        tokio::select! {
            _ = self.interrupt.recv() => Interrupt::CtrlC,
            _ = self.terminate.recv() => Interrupt::Terminate,
        }
    }
}

/// Waits for SIGINT or SIGTERM.
pub async fn interrupted() -> Result<(), Failure> {
    Interrupts::install()?.next().await;
    Ok(())
}
