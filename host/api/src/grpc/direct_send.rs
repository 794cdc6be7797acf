//! Lets another task send small messages on a stream without waking the call's own task.
//!
//! Direct sends ignore the client's window, so each `DirectSender` is limited to
//! `limits::DIRECT_SEND_BYTES`. The call reclaims the stream whenever it sends something itself;
//! after that the `DirectSender` sends nothing.
//!
//! Without it, the benchmark `watch-fanout` uses about 60 % more CPU per event.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use h2::SendStream;
use instar_metrics::SentMessages;
use parking_lot::{Mutex, MutexGuard};

use super::wire::{FRAME_PREFIX_BYTES, Frame};
use crate::limits;

/// Holds the stream while it is shared. Empty once the call has reclaimed it.
#[derive(Clone)]
pub(crate) struct SharedSendStream(Arc<(Mutex<Option<SendStream<Bytes>>>, AtomicUsize)>);

impl SharedSendStream {
    pub(crate) fn stream(&self) -> MutexGuard<'_, Option<SendStream<Bytes>>> {
        self.0.0.lock()
    }

    /// The size of the messages that were sent directly.
    pub(crate) fn sent_bytes(&self) -> usize {
        self.0.1.load(Ordering::Relaxed)
    }
}

/// Sends on a shared stream. Use it only on the call's thread, whose metrics it updates.
pub(crate) struct DirectSender {
    shared: SharedSendStream,
    left_bytes: usize,
    meter: SentMessages,
}

impl DirectSender {
    /// Returns the sender, and the handle through which the call reclaims the stream.
    pub(crate) fn new(
        stream: SendStream<Bytes>,
        meter: SentMessages,
    ) -> (DirectSender, SharedSendStream) {
        let shared = SharedSendStream(Arc::new((Mutex::new(Some(stream)), AtomicUsize::new(0))));
        (
            DirectSender { shared: shared.clone(), left_bytes: limits::DIRECT_SEND_BYTES, meter },
            shared,
        )
    }

    /// The number of bytes that can still be sent.
    pub(crate) fn left_bytes(&self) -> usize {
        self.left_bytes
    }

    /// Returns false if nothing was sent: the message is too large, the stream was reclaimed, or
    /// the client has disconnected.
    pub(crate) fn send(&mut self, frame: Frame) -> bool {
        let bytes = frame.bytes();
        if bytes > self.left_bytes || !frame.body.is_empty() {
            return false;
        }
        let mut stream = self.shared.stream();
        let is_sent = stream.as_mut().is_some_and(|it| it.send_data(frame.head, false).is_ok());
        if is_sent {
            self.left_bytes -= bytes;
            self.meter.sent(bytes - FRAME_PREFIX_BYTES);
            self.shared.0.1.fetch_add(bytes - FRAME_PREFIX_BYTES, Ordering::Relaxed);
        }
        is_sent
    }
}
