//! HTTP/2 receive windows of a connection, which grow when its client sends a large request.
//!
//! A client sends one window per round trip, so small windows make large requests slow for a
//! distant client. But a window is also memory that the client may fill. Connections therefore
//! start small, and only a limited number get the wide windows.
//!
//! Invariants:
//! - A connection's window exceeds `CONNECTION_WINDOW_BYTES` only while it holds a permit. HTTP/2
//!   cannot revoke a window, so the permit is held until the connection closes.
//! - The bytes of requests that wait for the memory budget come on top of that window.
//! - A call's window is at most half of its connection's, so one call that is not being read does
//!   not block the others.

use std::sync::Arc;

use bytes::Bytes;
use h2::server::Connection;
use instar_config::logging;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits;

pub(crate) struct Windows {
    /// The server's `WIDE_CONNECTIONS` permits. `None` for a loopback connection, which has no
    /// latency.
    permits: Option<Arc<Semaphore>>,
    permit: Option<OwnedSemaphorePermit>,
    call_bytes: u32,
    /// The latest value of `add_waiting`.
    waiting_bytes: usize,
}

impl Windows {
    pub(crate) fn new(permits: Option<Arc<Semaphore>>) -> Windows {
        Windows { permits, permit: None, call_bytes: limits::CALL_WINDOW_BYTES, waiting_bytes: 0 }
    }

    /// Makes up for the `bytes` that this connection's requests hold while they wait for the memory budget.
    pub(crate) fn add_waiting(
        &mut self,
        connection: &mut Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
        bytes: usize,
    ) {
        if std::mem::replace(&mut self.waiting_bytes, bytes) != bytes {
            connection.set_target_window_size(self.target_bytes());
        }
    }

    /// The connection's window for its own use.
    fn own_bytes(&self) -> u32 {
        match self.permit {
            Some(_) => limits::WIDE_CONNECTION_WINDOW_BYTES,
            None => limits::CONNECTION_WINDOW_BYTES,
        }
    }

    fn target_bytes(&self) -> u32 {
        // HTTP/2 allows no larger window.
        (self.own_bytes() as usize + self.waiting_bytes).min(i32::MAX as usize) as u32
    }

    /// Widens the windows as far as the limits allow. Call it while a large request arrives.
    pub(crate) fn widen(
        &mut self,
        connection: &mut Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
        max_call_bytes: usize,
        may_take_permit: impl FnOnce() -> bool,
    ) {
        let Some(permits) = &self.permits else { return };
        if self.permit.is_none()
            && let Ok(permit) = permits.clone().try_acquire_owned()
            && may_take_permit()
        {
            self.permit = Some(permit);
            connection.set_target_window_size(self.target_bytes());
        }
        let call_bytes = max_call_bytes.min(self.own_bytes() as usize / 2) as u32;
        if call_bytes <= self.call_bytes {
            return;
        }
        match connection.set_initial_window_size(call_bytes) {
            Ok(()) => self.call_bytes = call_bytes,
            // The previous SETTINGS are not acknowledged yet. The next chunk causes a retry.
            Err(error) => logging::debug!(%error, "cannot widen the stream window yet"),
        }
    }
}
