//! SIGTERM and SIGINT, by which the process is told to stop, and signals that mean nothing to it.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// What does nothing to programs in Go, as etcd is one, and would end this one.
const IGNORED: [fn() -> SignalKind; 3] =
    [SignalKind::user_defined1, SignalKind::user_defined2, SignalKind::alarm];

/// Before anybody listens, either signal ends the process at once (or, in the first process of a container, does nothing).
/// Afterwards neither does. So there is one listener for the whole run, and a signal that comes while nobody waits for one
/// is not lost.
#[derive(Default)]
pub struct StopSignals(Option<(Signal, Signal)>);

impl StopSignals {
    /// Listens from now on, and not only once the future is polled; that ends when the process is told to stop. Called
    /// within a runtime.
    pub fn listen(&mut self) -> io::Result<impl Future<Output = ()>> {
        let (terminate, interrupt) = match &mut self.0 {
            Some(signals) => signals,
            none => {
                // Once there has been a listener, the process outlives the signal.
                for kind in IGNORED {
                    drop(signal(kind())?);
                }
                let (terminate, interrupt) = (SignalKind::terminate(), SignalKind::interrupt());
                none.insert((signal(terminate)?, signal(interrupt)?))
            }
        };
        Ok(async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            tracing::info!("stopping, as the process was told to");
        })
    }
}
