//! A stream's queue of outgoing messages.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use instar_apply::WatchEvent;
use instar_env::tunable;
use instar_metrics::metrics;

use super::stored::StoredEvents;
use super::watcher::WatcherKey;
use crate::limits;

/// One WatchResponse.
#[derive(Debug, Clone)]
pub enum WatchMessage {
    Created {
        id: i64,
        revision: i64,
    },
    /// A create request was rejected.
    Rejected {
        revision: i64,
        reason: Cow<'static, str>,
    },
    Canceled {
        id: i64,
        revision: i64,
        /// Empty if the client has cancelled the watcher.
        reason: String,
    },
    /// Not a response: a module was mounted above the watcher's key, so the watcher can become a live
    /// query.
    Mounted {
        watcher: WatcherKey,
        key: Bytes,
    },
    /// Cancelled by the server, because the requested revision is compacted.
    Compacted {
        id: i64,
        compact_revision: i64,
        /// Set if it only counts as compacted.
        reason: &'static str,
    },
    /// Everything up to `revision` has been sent. -1 stands for all watchers of the stream.
    Progress {
        id: i64,
        revision: i64,
    },
    Events {
        id: i64,
        /// Unlike `id`, no later watcher has the same key.
        watcher: WatcherKey,
        revision: i64,
        events: Arc<[Arc<WatchEvent>]>,
        /// Whether to include previous values. The sender looks them up.
        prev_kv: bool,
        fragment: bool,
    },
    /// Like `Events`, for one revision that is too large for memory. There may be no event.
    Stored {
        id: i64,
        revision: i64,
        events: Box<StoredEvents>,
        prev_kv: bool,
        fragment: bool,
    },
}

impl WatchMessage {
    fn events(&self) -> i64 {
        match self {
            WatchMessage::Events { events, .. } => events.len() as i64,
            _ => 0,
        }
    }

    fn bytes(&self) -> usize {
        /// The size of a message without its events.
        const MESSAGE_BYTES: usize = 96;
        let content = match self {
            WatchMessage::Events { events, .. } => events.iter().map(|event| event.bytes()).sum(),
            WatchMessage::Rejected { reason, .. } => reason.len(),
            WatchMessage::Canceled { reason, .. } => reason.len(),
            _ => 0,
        };
        MESSAGE_BYTES + content
    }
}

/// Sends to a stream's client without waking the stream's task, which would be half the cost of an
/// event.
pub trait Shortcut: Send {
    /// Sends the message immediately or not at all, and returns which. Must not call the hub.
    fn send(&mut self, message: &WatchMessage) -> bool;
}

impl std::fmt::Debug for dyn Shortcut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Shortcut")
    }
}

/// The bytes waiting for one client, also counted in the total of its hub.
#[derive(Debug, Default)]
struct Waiting {
    own: usize,
    all: Arc<AtomicUsize>,
    budget: usize,
}

impl Waiting {
    fn set(&mut self, own: usize) {
        let before = std::mem::replace(&mut self.own, own);
        self.all.fetch_add(own, Ordering::Relaxed);
        self.all.fetch_sub(before, Ordering::Relaxed);
    }

    /// This stream's limit on waiting bytes. One message may exceed it.
    fn limit(&self) -> usize {
        let others = self.all.load(Ordering::Relaxed) - self.own;
        let least = tunable!(limits::WATCH_STREAM_MIN_BYTES);
        limits::fair_share(self.budget, others, least)
            .min(tunable!(limits::WATCH_STREAM_QUEUE_BYTES))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Holds only the stream state that an event touches, because with many streams the rest is not in
/// the CPU cache.
#[derive(Debug, Default)]
pub struct Outbox {
    messages: VecDeque<WatchMessage>,
    /// Set only while every queued message has been sent, so that it cannot reorder messages.
    shortcut: Option<Box<dyn Shortcut>>,
    /// The task that waits for a message.
    reader: Option<Waker>,
    /// Bytes that were popped but that the client has not read.
    unread_bytes: usize,
    /// Queued plus unread bytes.
    waiting: Waiting,
    /// The highest revision of a progress notification so far.
    progress: i64,
}

impl Outbox {
    /// `all_waiting` counts the waiting bytes of all streams of the hub.
    pub fn new(all_waiting: &Arc<AtomicUsize>, budget: usize) -> Outbox {
        let waiting = Waiting { own: 0, all: all_waiting.clone(), budget };
        Outbox { waiting, ..Outbox::default() }
    }

    /// The number of queued events.
    pub fn pending_events(&self) -> i64 {
        self.messages.iter().map(WatchMessage::events).sum()
    }

    /// A full stream always has data to send, so its own client can make room by reading.
    pub fn has_room(&self) -> bool {
        self.waiting.own < self.waiting.limit()
    }

    /// The highest revision that a progress notification has reported.
    pub fn progress(&self) -> i64 {
        self.progress
    }

    /// The bytes that may wait for the client. It falls as other streams use up the hub's budget.
    pub fn share_bytes(&self) -> usize {
        self.waiting.limit()
    }

    /// The size limit for a response to a lagging watcher. A single revision may exceed it.
    pub fn max_response_bytes(&self) -> usize {
        self.share_bytes().min(limits::WATCH_RESPONSE_BYTES)
    }

    pub fn set_unread(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.unread_bytes, bytes);
        self.waiting.set(self.waiting.own - before + bytes);
    }

    /// Everything popped so far must have been sent.
    pub fn set_shortcut(&mut self, shortcut: Box<dyn Shortcut>) {
        self.shortcut = self.messages.is_empty().then_some(shortcut);
    }

    /// Sends a message through the shortcut, or else queues it.
    pub fn send(&mut self, message: WatchMessage) {
        if !self.shortcut.as_mut().is_some_and(|shortcut| shortcut.send(&message)) {
            self.push(message);
        }
    }

    pub fn push(&mut self, message: WatchMessage) {
        self.shortcut = None;
        if let WatchMessage::Progress { revision, .. } = message {
            self.progress = self.progress.max(revision);
        }
        self.waiting.set(self.waiting.own + message.bytes());
        metrics().watches.pending_events.add(message.events());
        self.messages.push_back(message);
        // One wake-up for any number of messages.
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    pub fn pop(&mut self) -> Option<WatchMessage> {
        let message = self.messages.pop_front()?;
        self.waiting.set(self.waiting.own - message.bytes());
        metrics().watches.pending_events.sub(message.events());
        Some(message)
    }

    /// Drops the queued messages that `keep` refuses.
    pub fn retain(&mut self, keep: impl Fn(&WatchMessage) -> bool) {
        for _ in 0..self.messages.len() {
            if let Some(message) = self.pop().filter(&keep) {
                self.push(message);
            }
        }
    }

    /// Ready when there is something to `pop`. Only the latest caller is woken.
    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.messages.is_empty() {
            return Poll::Ready(());
        }
        self.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}
