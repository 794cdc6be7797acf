//! The standard library's bounded channel, with waits that a simulator can schedule.

use std::sync::mpsc as real;
pub use std::sync::mpsc::{RecvError, RecvTimeoutError, SendError, TryRecvError, TrySendError};
use std::time::Duration;

use crate::simulator::{self, retry};

#[derive(Debug)]
pub struct SyncSender<T>(real::SyncSender<T>);

#[derive(Debug)]
pub struct Receiver<T>(real::Receiver<T>);

/// Creates a channel with room for `bound` messages.
pub fn sync_channel<T>(bound: usize) -> (SyncSender<T>, Receiver<T>) {
    let (sender, receiver) = real::sync_channel(bound);
    (SyncSender(sender), Receiver(receiver))
}

impl<T> Clone for SyncSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> SyncSender<T> {
    /// Blocks while the channel is full.
    pub fn send(&self, message: T) -> Result<(), SendError<T>> {
        let Some(simulator) = simulator::current() else { return self.0.send(message) };
        let mut unsent = Some(message);
        let sent = retry(simulator, Duration::MAX, || match self.try_send(unsent.take()?) {
            Ok(()) => Some(Ok(())),
            Err(TrySendError::Disconnected(message)) => Some(Err(SendError(message))),
            Err(TrySendError::Full(message)) => {
                unsent = Some(message);
                None
            }
        });
        sent.expect("there is no timeout")
    }

    pub fn try_send(&self, message: T) -> Result<(), TrySendError<T>> {
        self.0.try_send(message).inspect(|()| simulator::notify())
    }
}

impl<T> Receiver<T> {
    pub fn recv(&self) -> Result<T, RecvError> {
        match simulator::current() {
            Some(_) => self.recv_timeout(Duration::MAX).map_err(|_| RecvError),
            None => self.0.recv(),
        }
    }

    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        let Some(simulator) = simulator::current() else { return self.0.recv_timeout(timeout) };
        let received = retry(simulator, timeout, || match self.try_recv() {
            Ok(message) => Some(Ok(message)),
            Err(TryRecvError::Disconnected) => Some(Err(RecvTimeoutError::Disconnected)),
            Err(TryRecvError::Empty) => None,
        });
        received.unwrap_or(Err(RecvTimeoutError::Timeout))
    }

    /// Blocks for each message, and ends when all senders are gone.
    pub fn iter(&self) -> impl Iterator<Item = T> {
        std::iter::from_fn(|| self.recv().ok())
    }

    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        self.0.try_recv().inspect(|_| simulator::notify())
    }
}
