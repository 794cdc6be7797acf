//! Signal handling: SIGTERM and SIGINT stop the process, and a few other signals are ignored.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::simulator::{self, Pending};

/// Signals that Go programs such as etcd ignore, but that would terminate this process by default.
const IGNORED: [fn() -> SignalKind; 3] =
    [SignalKind::user_defined1, SignalKind::user_defined2, SignalKind::alarm];

/// The process's single listener for stop signals.
///
/// Until the first listener exists, either signal kills the process at once (or is ignored, for PID
/// 1 in a container). After that the default action is gone for good. The listener therefore lives
/// for the whole run, so that no signal is lost between waits.
#[derive(Default)]
pub struct StopSignals(Option<(Signal, Signal)>);

impl StopSignals {
    /// Starts listening immediately, not at the first poll. The future completes on a stop signal.
    /// Must be called within a Tokio runtime.
    pub fn listen(&mut self) -> io::Result<impl Future<Output = ()>> {
        let signal = match simulator::current() {
            Some(simulator) => simulator.stop_signal(),
            None => self.next()?,
        };
        Ok(async move {
            signal.await;
            tracing::info!("received a stop signal; shutting down");
        })
    }

    fn next(&mut self) -> io::Result<Pending<'_, ()>> {
        let (terminate, interrupt) = match &mut self.0 {
            Some(signals) => signals,
            none => {
                // Tokio's handler stays installed after the listener is dropped.
                for kind in IGNORED {
                    drop(signal(kind())?);
                }
                let (terminate, interrupt) = (SignalKind::terminate(), SignalKind::interrupt());
                none.insert((signal(terminate)?, signal(interrupt)?))
            }
        };
        Ok(Box::pin(async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        }))
    }
}
