//! One watcher: its request and its position.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use instar_apply::{End, WatchEvent};
use tokio::sync::oneshot;

/// Identifies a watcher within a hub.
pub type WatcherKey = u64;

/// A client's request to create a watcher.
#[derive(Debug, Clone, Default)]
pub struct WatchRequest {
    /// 0 lets the server choose.
    pub id: i64,
    /// Empty means the smallest key.
    pub key: Bytes,
    /// As on the wire: empty for one key, a zero byte for everything from `key` on.
    pub range_end: Bytes,
    /// 0 means after the current revision.
    pub start_revision: i64,
    /// The oldest revision that this client may read. A watch from an earlier revision fails as compacted,
    /// and the events of this revision itself are not sent.
    pub first_revision: i64,
    pub prev_kv: bool,
    pub no_put: bool,
    pub no_delete: bool,
    pub fragment: bool,
    pub progress_notify: bool,
    /// Kept for as long as the watcher exists.
    pub guard: Option<Arc<dyn Debug + Send + Sync>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncState {
    /// Receives batches as they arrive.
    Synced,
    /// Has missed events, and waits to be caught up.
    Lagging,
    /// Lagging, and its stream is full.
    Stalled,
    /// Its next revision is compacted, so it receives nothing more. As in etcd, its ID stays in use
    /// until the client cancels it.
    Compacted,
}

impl SyncState {
    /// Whether the watcher needs catching up.
    pub fn is_slow(self) -> bool {
        matches!(self, SyncState::Lagging | SyncState::Stalled)
    }
}

/// What the hub knows of a live query's watcher.
pub trait LiveState: Send + Sync {
    /// Whether the outbox has got the result that holds at the event feed's revision.
    fn is_current(&self) -> bool;
}

pub struct Live {
    pub state: Arc<dyn LiveState>,
    /// Dropping this stops the query's evaluations.
    pub _exists: oneshot::Sender<()>,
}

impl Debug for Live {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Live")
    }
}

/// The events that a watcher gets.
#[derive(Debug)]
pub struct Selection {
    key: Bytes,
    end: Option<End>,
    no_put: bool,
    no_delete: bool,
}

impl Selection {
    pub fn covers(&self, key: &[u8]) -> bool {
        match &self.end {
            None => *key == self.key,
            Some(End::Never) => *key >= self.key[..],
            Some(End::Before(end)) => *key >= self.key[..] && *key < end[..],
        }
    }

    pub fn wants(&self, event: &WatchEvent) -> bool {
        !(if event.is_delete { self.no_delete } else { self.no_put })
    }
}

#[derive(Debug)]
pub struct Watcher {
    pub stream: u64,
    pub id: i64,
    pub key: Bytes,
    /// `None` for a single key.
    pub end: Option<End>,
    pub start_revision: i64,
    /// The first revision that its stream's outbox does not cover yet.
    pub next: i64,
    pub sync_state: SyncState,
    /// Whether storage must still confirm that the start revision is not compacted. The recent
    /// batches cannot tell.
    pub needs_compaction_check: bool,
    pub prev_kv: bool,
    pub fragment: bool,
    pub progress_notify: bool,
    /// Whether it has had no event since the last progress notification was due.
    pub quiet: bool,
    no_put: bool,
    no_delete: bool,
    pub guard: Option<Arc<dyn Debug + Send + Sync>>,
    /// Set if it watches a live query.
    pub live: Option<Box<Live>>,
}

impl Watcher {
    /// `None` if the range is empty.
    pub fn new(stream: u64, id: i64, request: &WatchRequest) -> Option<Watcher> {
        let key =
            if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
        let end = match request.range_end.as_ref() {
            [] => None,
            [0] => Some(End::Never),
            end if key.as_ref() >= end => return None,
            _ => Some(End::Before(request.range_end.clone())),
        };
        Some(Watcher {
            stream,
            id,
            key,
            end,
            start_revision: request.start_revision,
            next: request.start_revision,
            sync_state: SyncState::Synced,
            needs_compaction_check: false,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            quiet: true,
            no_put: request.no_put,
            no_delete: request.no_delete,
            guard: request.guard.clone(),
            live: None,
        })
    }

    /// Records that the outbox now covers all revisions before `next`.
    pub fn advance_to(&mut self, next: i64) {
        assert!(next >= self.next, "a watcher's position must not move back");
        self.next = next;
    }

    /// The size of the client-supplied key and range end.
    pub fn key_bytes(&self) -> usize {
        let end = match &self.end {
            Some(End::Before(end)) => end.len(),
            _ => 0,
        };
        self.key.len() + end
    }

    /// A prefix of every watched key: the common prefix of the range's bounds.
    pub fn prefix(&self) -> &[u8] {
        let common = match &self.end {
            None => self.key.len(),
            Some(End::Never) => 0,
            Some(End::Before(end)) => {
                self.key.iter().zip(end).take_while(|(one, other)| one == other).count()
            }
        };
        &self.key[..common]
    }

    pub fn selection(&self) -> Selection {
        let Self { no_put, no_delete, .. } = *self;
        Selection { key: self.key.clone(), end: self.end.clone(), no_put, no_delete }
    }

    pub fn wants(&self, event: &WatchEvent) -> bool {
        self.live.is_none() && !(if event.is_delete { self.no_delete } else { self.no_put })
    }

    /// Whether it watches a live query, and has not got that query's current result.
    pub fn awaits_result(&self) -> bool {
        self.live.as_ref().is_some_and(|live| !live.state.is_current())
    }

    /// Whether it becomes a live query if a module is mounted above its key.
    pub fn may_become_live(&self) -> bool {
        self.end.is_none()
            && !self.no_put
            && self.live.is_none()
            && self.sync_state != SyncState::Compacted
    }

    /// The events that pass its filters. The list is shared if all do.
    pub fn wanted(&self, events: &Arc<[Arc<WatchEvent>]>) -> Arc<[Arc<WatchEvent>]> {
        if events.iter().all(|event| self.wants(event)) {
            return events.clone();
        }
        events.iter().filter(|event| self.wants(event)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_is_common_to_all_watched_keys() {
        let prefix = |key: &'static [u8], range_end: &'static [u8]| {
            let (key, range_end) = (Bytes::from_static(key), Bytes::from_static(range_end));
            let request = WatchRequest { key, range_end, ..Default::default() };
            Watcher::new(0, 0, &request).unwrap().prefix().to_vec()
        };
        assert_eq!(prefix(b"key", b""), b"key");
        assert_eq!(prefix(b"pods/", b"pods0"), b"pods");
        assert_eq!(prefix(b"pods/a", b"pods/c"), b"pods/");
        assert_eq!(prefix(b"pods/a", b"pods0"), b"pods");
        assert_eq!(prefix(b"a\xff", b"b"), b"");
        assert_eq!(prefix(b"ab", b"abc"), b"ab");
        assert_eq!(prefix(b"key", b"\0"), b"");
        assert_eq!(prefix(b"", b"\0"), b"");
        assert_eq!(prefix(b"", b""), b"\0");
    }
}
