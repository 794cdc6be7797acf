//! Stores records, publishes them, and deletes old ones.
//!
//! ```text
//! h          the first ID, the next ID, and whether the timer is set
//! r !ID      the replicated time of a record, and its JSON
//! ```
//!
//! The ID is inverted, so that a scan returns the newest record first.

use common::{pack, quoted, stored, unpack};
use instar_sdk::{Event, Rejection, kv, log, store, timer};

use crate::Settings;

const HEAD: &[u8] = b"h";
pub const RECORDS: &[u8] = b"r";
const TIMER: &[u8] = b"expiry";
/// Records that one entry deletes. It is more than a call of `react` adds, so a lowered limit is reached.
const DELETED_AT_ONCE: u64 = 1_100;
/// The least and the most time between checks for old records. The first saves log entries, and the
/// second lets a new `max_age` take effect. The timer repeats in case its writes are rejected.
const CHECK_MS: (u64, u64) = (1_000, 3_600_000);
/// The length of the ID in the key of a published record.
const ID_DIGITS: usize = 20;

pub fn row(id: u64) -> Vec<u8> {
    [RECORDS, &pack([!id])].concat()
}

/// Whether a key has the form of a published record.
pub fn is_published(settings: &Settings, key: &[u8]) -> bool {
    let id = settings.publish.as_ref().and_then(|prefix| key.strip_prefix(prefix.as_bytes()));
    id.is_some_and(|id| id.len() == ID_DIGITS && id.iter().all(u8::is_ascii_digit))
}

pub struct Journal<'a> {
    settings: &'a Settings,
    /// The entry's own changes. Writing one of their keys would fail the request.
    events: &'a [Event],
    /// Whether any of them is under the prefix of published records, which is rare.
    may_conflict: bool,
    first: u64,
    next: u64,
    has_timer: bool,
}

impl<'a> Journal<'a> {
    pub fn open(settings: &'a Settings, events: &'a [Event]) -> Result<Journal<'a>, Rejection> {
        let [first, next, has_timer] = stored(HEAD)?.unwrap_or([1, 1, 0]);
        let is_under =
            |prefix: &String| events.iter().any(|it| it.key.starts_with(prefix.as_bytes()));
        let may_conflict = settings.publish.as_ref().is_some_and(is_under);
        Ok(Journal { settings, events, may_conflict, first, next, has_timer: has_timer != 0 })
    }

    pub fn next_id(&self) -> u64 {
        self.next
    }

    pub fn append(&mut self, record: &[u8], now_ms: u64) -> Result<(), Rejection> {
        store::put(row(self.next), [&pack([now_ms]), record].concat())?;
        self.publish(self.next, Some(record));
        self.next += 1;
        Ok(())
    }

    /// Applies `max_records`, and saves the head.
    pub fn close(mut self) -> Result<(), Rejection> {
        let excess = (self.next - self.first).saturating_sub(self.settings.max_records.get());
        for _ in 0..excess.min(DELETED_AT_ONCE) {
            self.delete_first()?;
        }
        if self.settings.max_age.is_some() && !self.has_timer {
            timer::set(TIMER, CHECK_MS.0, CHECK_MS.1, [])?;
            self.has_timer = true;
        }
        self.save()
    }

    /// Applies `max_age`, and sets the timer for the next record that will be too old.
    pub fn delete_expired(mut self, now_ms: u64) -> Result<(), Rejection> {
        let (last, mut wait_ms) = (self.first + DELETED_AT_ONCE, None);
        while let (Some(age), Some(oldest)) = (self.settings.max_age, store::get(row(self.first))) {
            let ([written_ms], _) = unpack(&oldest)?;
            wait_ms = match (written_ms + age.0).saturating_sub(now_ms) {
                0 if self.first == last => Some(0),
                0 => None,
                left_ms => Some(left_ms.clamp(CHECK_MS.0, CHECK_MS.1)),
            };
            if wait_ms.is_some() {
                break;
            }
            self.delete_first()?;
        }
        match wait_ms {
            Some(wait_ms) => timer::set(TIMER, wait_ms, CHECK_MS.1, [])?,
            None => timer::cancel(TIMER)?,
        }
        self.has_timer = wait_ms.is_some();
        self.save()
    }

    fn delete_first(&mut self) -> Result<(), Rejection> {
        store::delete(row(self.first))?;
        self.publish(self.first, None);
        self.first += 1;
        Ok(())
    }

    fn save(&self) -> Result<(), Rejection> {
        Ok(store::put(HEAD, pack([self.first, self.next, self.has_timer.into()]))?)
    }

    /// Writes or deletes the key of a record. The row is the record, so a failure is only logged.
    fn publish(&self, id: u64, record: Option<&[u8]>) {
        let Some(prefix) = &self.settings.publish else { return };
        let key = format!("{prefix}{id:0ID_DIGITS$}").into_bytes();
        let written = match record {
            _ if self.may_conflict && self.events.iter().any(|event| event.key == key) => {
                Err(Rejection::failed_precondition("the request itself changes it"))
            }
            Some(record) => kv::put(&key, record).map_err(Rejection::from),
            None => kv::delete(&key).map_err(Rejection::from),
        };
        if let Err(why) = written {
            log::warn(format!("cannot update the published record {}: {why}", quoted(&key)));
        }
    }
}
