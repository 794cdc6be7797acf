//! Client workloads that run during fault injection and record their responses.
//!
//! `ledger` writes unique keys as fast as it can, then checks that no write was lost or applied
//! twice. `recorder` records reads, writes and conditional writes on a few keys, for
//! `check`.

mod ledger;
mod recorder;

pub use ledger::{Ledger, Tally};
pub use recorder::{Mix, PREFIX, Recorder, states, timeline};

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;

use crate::wait::Wait;

/// How long clients may take to make the expected progress after a fault.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client waits after an error before it tries another member.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// State shared between the running clients and their owner.
#[derive(Clone, Debug, Default)]
struct Control {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
}

impl Control {
    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn count(&self) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits until `more` additional requests have been acknowledged.
    async fn wait_progress(&self, more: u64) -> Result<()> {
        let before = self.acknowledged.load(Ordering::Relaxed);
        let wait = Wait::new("the clients make progress").at_most(PROGRESS_TIMEOUT);
        loop {
            let done = self.acknowledged.load(Ordering::Relaxed) - before;
            if done >= more {
                return Ok(());
            }
            wait.pause(&format!("{done} of {more} requests were acknowledged")).await?;
        }
    }
}
