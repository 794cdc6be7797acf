//! What one stream is to send, until its client takes it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use instar_config::limits;

use crate::apply::WatchEvent;
use crate::metrics::metrics;

/// One WatchResponse.
#[derive(Debug, Clone)]
pub enum WatchMessage {
    Created {
        id: i64,
        revision: i64,
    },
    /// A watcher that was not created.
    Refused {
        revision: i64,
        reason: &'static str,
    },
    Canceled {
        id: i64,
        revision: i64,
    },
    /// Cancelled by the server: what it asks for is no more.
    Compacted {
        id: i64,
        compact_revision: i64,
    },
    /// Everything up to `revision` has been sent. -1 stands for all watchers of the stream.
    Progress {
        id: i64,
        revision: i64,
    },
    Events {
        id: i64,
        revision: i64,
        events: Arc<[Arc<WatchEvent>]>,
        /// Whether the previous values go with them. Whoever sends them looks them up.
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
        /// What a message takes beside its events.
        const MESSAGE_BYTES: usize = 96;
        let WatchMessage::Events { events, .. } = self else { return MESSAGE_BYTES };
        MESSAGE_BYTES + events.iter().map(|event| event.bytes()).sum::<usize>()
    }
}

/// A way to a stream's client that wakes nobody: to run the stream's own task is half of what an event costs.
pub trait Shortcut: Send {
    /// Sends the message now, or not at all, and says which. It must not call the hub.
    fn send(&mut self, message: &WatchMessage) -> bool;
}

impl std::fmt::Debug for dyn Shortcut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Shortcut")
    }
}

/// Bytes that wait for a client, counted with those of all streams of a hub.
#[derive(Debug, Default)]
struct Waiting {
    own: usize,
    all: Arc<AtomicUsize>,
}

impl Waiting {
    fn set(&mut self, own: usize) {
        let before = std::mem::replace(&mut self.own, own);
        self.all.fetch_add(own, Ordering::Relaxed);
        self.all.fetch_sub(before, Ordering::Relaxed);
    }

    /// How much may wait at most, one message aside.
    fn most(&self) -> usize {
        let others = self.all.load(Ordering::Relaxed) - self.own;
        let least = limits::WATCH_STREAM_LEAST_BYTES;
        limits::fair_share(limits::WATCH_QUEUES_BYTES, others, least)
            .min(limits::WATCH_STREAM_QUEUE_BYTES)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// All that an event touches of a stream, and nothing else: where many are told, the caches have forgotten the rest.
#[derive(Debug, Default)]
pub struct Outbox {
    messages: VecDeque<WatchMessage>,
    /// There only while all that was ever pushed has been sent: nothing overtakes by it.
    shortcut: Option<Box<dyn Shortcut>>,
    /// Whoever waits for something to send.
    reader: Option<Waker>,
    /// What was taken out, and its client does not read.
    unread_bytes: usize,
    /// The messages, and what is unread.
    waiting: Waiting,
}

impl Outbox {
    /// `all_waiting` counts what waits for all streams of the hub.
    pub fn new(all_waiting: &Arc<AtomicUsize>) -> Outbox {
        let waiting = Waiting { own: 0, all: all_waiting.clone() };
        Outbox { waiting, ..Outbox::default() }
    }

    /// Events that wait to be sent.
    pub fn pending_events(&self) -> i64 {
        self.messages.iter().map(WatchMessage::events).sum()
    }

    /// A stream without room has something to send: so it is its own client's reading that makes room again.
    pub fn has_room(&self) -> bool {
        self.waiting.own < self.waiting.most()
    }

    /// What a response to a watcher that lags may have, a single revision aside.
    pub fn most_response_bytes(&self) -> usize {
        self.waiting.most().min(limits::WATCH_RESPONSE_BYTES)
    }

    pub fn set_unread(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.unread_bytes, bytes);
        self.waiting.set(self.waiting.own - before + bytes);
    }

    /// All that was popped must have been sent.
    pub fn set_shortcut(&mut self, shortcut: Box<dyn Shortcut>) {
        self.shortcut = self.messages.is_empty().then_some(shortcut);
    }

    /// Sends a message by the shortcut, or else pushes it.
    pub fn send(&mut self, message: WatchMessage) {
        if !self.shortcut.as_mut().is_some_and(|shortcut| shortcut.send(&message)) {
            self.push(message);
        }
    }

    pub fn push(&mut self, message: WatchMessage) {
        self.shortcut = None;
        self.waiting.set(self.waiting.own + message.bytes());
        metrics().watches.pending_events.add(message.events());
        self.messages.push_back(message);
        // One wake-up, however many messages.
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

    /// Ready when there is something to `pop`. Only the last one to ask is woken.
    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.messages.is_empty() {
            return Poll::Ready(());
        }
        self.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}
