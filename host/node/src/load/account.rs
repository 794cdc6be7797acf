//! The facts that the API records about a call while serving it. They are only for logs and
//! metrics: no limit or permission may depend on them.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

/// What a call can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The client, to send its request.
    Receive,
    /// Its turn, in the scheduler or on its connection.
    Queue,
    /// A proposal to be applied, or a read index.
    Raft,
    /// A query thread, to read a range or run a module's query.
    Read,
    /// What a module's procedure has told it to wait for.
    Wait,
    /// The client, to read the response.
    Send,
}

#[derive(Debug, Default)]
pub struct Notes {
    pub user: Option<Arc<str>>,
    /// The encoded request. It may be left empty for a request that names no keys.
    pub request: Bytes,
    pub request_bytes: usize,
    /// The state machine's response, without its header.
    pub response: Bytes,
    /// For the request log: the LeaseTimeToLiveResponse, with keys, of the lease that the call
    /// revokes. Empty if there is no such lease, and `None` if that is not known.
    pub revoked_lease: Option<Bytes>,
    pub revision: u64,
    /// When the call began its last wait for Raft.
    pub raft_began: Option<Instant>,
    pub last_stage: Option<Stage>,
    /// Whether its range turned out to be small.
    pub is_small_read: bool,
    times: [Duration; Stage::Send as usize + 1],
}

impl Notes {
    pub fn time(&self, stage: Stage) -> Duration {
        self.times[stage as usize]
    }
}

/// The notes of one call. Only its task uses them, so the lock is never contended.
#[derive(Debug, Default)]
pub struct Account(Mutex<Notes>);

impl Account {
    pub fn notes(&self) -> MutexGuard<'_, Notes> {
        self.0.lock()
    }

    pub fn received(&self, request: Bytes) {
        let mut notes = self.notes();
        notes.request_bytes = request.len();
        notes.request = request;
    }

    /// The time that the server took. A call that its procedure has told to wait is not slow.
    pub fn without_waiting(&self, elapsed: Duration) -> Duration {
        elapsed.saturating_sub(self.notes().time(Stage::Wait))
    }

    /// Adds the time that `work` waits to a stage, even if it is dropped meanwhile. Work that does
    /// not wait reads no clock.
    pub fn time<F: Future>(
        &self,
        stage: Stage,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        let mut waiting = None;
        poll_fn(move |cx| {
            let polled = work.as_mut().poll(cx);
            if polled.is_ready() {
                waiting = None;
            } else if waiting.is_none() {
                waiting = Some(Waiting { account: self, stage, began: Instant::now() });
            }
            polled
        })
    }
}

struct Waiting<'a> {
    account: &'a Account,
    stage: Stage,
    began: Instant,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut notes = self.account.notes();
        notes.times[self.stage as usize] += self.began.elapsed();
        notes.last_stage = Some(self.stage);
        if self.stage == Stage::Raft {
            notes.raft_began = Some(self.began);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_waits_are_noted_even_if_they_are_abandoned() {
        let account = Account::default();
        assert_eq!(account.time(Stage::Raft, pin!(ready(7))).now_or_never(), Some(7));
        assert_eq!(account.notes().last_stage, None);
        assert_eq!(account.time(Stage::Queue, pin!(pending::<()>())).now_or_never(), None);
        assert_eq!(account.notes().last_stage, Some(Stage::Queue));
    }
}
