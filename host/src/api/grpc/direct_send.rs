//! The sending half of a stream, lent to somebody who has small messages for it while the call's own task sleeps.
//!
//! What is sent so does not wait for the client's window, so a loan is for `limits::LOAN_BYTES` only. The lender takes the
//! stream back whenever it has something to send itself, and the borrower sends nothing after that.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use h2::SendStream;
use instar_config::limits;

use super::wire::{FRAME_PREFIX_BYTES, Frame};
use crate::metrics::SentMessages;

/// Where a stream lies while it is lent; empty once it is taken back.
#[derive(Clone)]
pub(crate) struct Lent(Arc<Mutex<Option<SendStream<Bytes>>>>);

impl Lent {
    pub(crate) fn stream(&self) -> MutexGuard<'_, Option<SendStream<Bytes>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What the borrower has. To be used on the call's own thread, for which it counts.
pub(crate) struct Loan {
    lent: Lent,
    left_bytes: usize,
    meter: SentMessages,
}

impl Loan {
    /// The loan, and what the lender keeps of it.
    pub(crate) fn new(stream: SendStream<Bytes>, meter: SentMessages) -> (Loan, Lent) {
        let lent = Lent(Arc::new(Mutex::new(Some(stream))));
        (Loan { lent: lent.clone(), left_bytes: limits::LOAN_BYTES, meter }, lent)
    }

    /// The most that can still be sent.
    pub(crate) fn left_bytes(&self) -> usize {
        self.left_bytes
    }

    /// False if nothing was sent: the message is too much, the stream was taken back, or its client is gone.
    pub(crate) fn send(&mut self, frame: Frame) -> bool {
        let bytes = frame.bytes();
        if bytes > self.left_bytes || !frame.body.is_empty() {
            return false;
        }
        let mut stream = self.lent.stream();
        let is_sent = stream.as_mut().is_some_and(|it| it.send_data(frame.head, false).is_ok());
        if is_sent {
            self.left_bytes -= bytes;
            self.meter.sent(bytes - FRAME_PREFIX_BYTES);
        }
        is_sent
    }
}
