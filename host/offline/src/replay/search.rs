//! Finds, while entries are replayed, the last state at or before a target time or revision.
//!
//! An entry's time comes from the leader's clock, which may have been wrong. A time that is
//! inconsistent with its segment or with earlier entries therefore never ends the search: a later
//! entry with a plausible time may still be before the target.

use std::io;
use std::sync::Arc;

use instar_apply::Replay;
use instar_archive::clock::TOLERANCE_MS;
use instar_archive::{Object, Target};
use instar_raft::types::{self, Entry};
use instar_storage::View;

pub struct Search {
    target: Target,
    /// The result so far. `None` while that is the replay's latest state.
    pub found: Option<Arc<View>>,
    /// When the last command up to that state was proposed.
    pub time_ms: u64,
    /// Whether the entry after `found` has a time that cannot be right.
    pub is_doubtful: bool,
    /// Whether no later entry can change the result.
    pub is_done: bool,
}

impl Search {
    pub fn new(target: Target, base: &Object) -> Self {
        Self { target, found: None, time_ms: base.end.time_ms, is_doubtful: false, is_done: false }
    }

    /// Pushes an entry of `segment` to the replay.
    pub fn push(&mut self, replay: &mut Replay, entry: Entry, segment: &Object) -> io::Result<()> {
        let stamp_ms = types::command(&entry).map_or(0, |command| command.wall_time_ms);
        if self.is_done {
            return replay.push(entry);
        }
        let fits = segment.wrong_time_ms.is_none()
            && stamp_ms <= segment.end.time_ms + TOLERANCE_MS
            && stamp_ms.saturating_add(TOLERANCE_MS) >= self.time_ms;
        let time_ms = if fits { stamp_ms } else { segment.end.time_ms };
        match self.target {
            Target::TimeMs(target) if stamp_ms > 0 && time_ms > target => {
                if self.found.is_none() {
                    self.found = Some(replay.view()?);
                    self.is_doubtful = !fits;
                }
                self.is_done = fits;
                replay.push(entry)?;
            }
            Target::TimeMs(_) if stamp_ms > 0 => {
                self.found = None;
                self.is_doubtful = false;
                replay.push(entry)?;
            }
            Target::Revision(target) if target < segment.end.revision => {
                let before = replay.view()?;
                replay.push(entry)?;
                if replay.view()?.applied_state().revision > target {
                    self.found = Some(before);
                    self.is_done = true;
                }
            }
            _ => replay.push(entry)?,
        }
        if self.found.is_none() && stamp_ms > 0 {
            self.time_ms = time_ms;
        }
        Ok(())
    }
}
