//! Decides when to log a lasting condition: after it has persisted briefly, again when it changes,
//! and otherwise at a long interval.

use tokio::time::Instant;

use crate::limits;

#[derive(Default)]
pub struct Notice {
    text: String,
    /// When `text` is next to be logged.
    due: Option<Instant>,
}

impl Notice {
    /// Whether to log `text` now. Call it repeatedly with the current condition, or an empty text if there is none.
    pub fn is_due(&mut self, text: &str) -> bool {
        let now = Instant::now();
        if self.text != text {
            text.clone_into(&mut self.text);
            self.due = (!text.is_empty()).then(|| now + limits::TAKEOVER_NOTICE_DELAY);
        }
        let is_due = self.due.is_some_and(|due| due <= now);
        if is_due {
            self.due = Some(now + limits::TAKEOVER_NOTICE_INTERVAL);
        }
        is_due
    }
}
