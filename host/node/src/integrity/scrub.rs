//! Paces the [`Scrub`]: small steps, and a pause after each pass that grows with the size of the
//! state.

use std::sync::Arc;
use std::time::Instant;

use instar_env::thread::spawn_blocking;
use instar_metrics::metrics;
use instar_raft::{ExitStatus, ServiceStatus};
use instar_storage::Scrub;

use crate::limits;

/// Runs on the Raft runtime until it shuts down. The first pass starts with the member.
pub async fn run(mut scrub: Scrub, service: Arc<ServiceStatus>, exit: Arc<ExitStatus>) {
    let mut started = Instant::now();
    loop {
        tokio::time::sleep(limits::SCRUB_STEP_PAUSE).await;
        let step = spawn_blocking(move || {
            let scrubbed = scrub.step(limits::SCRUB_STEP_BYTES);
            (scrub, scrubbed)
        });
        let scrubbed;
        (scrub, scrubbed) = match step.await {
            Ok(step) => step,
            Err(ended) if ended.is_cancelled() => return,
            Err(ended) => return exit.fail(format!("the scrub has failed: {ended}")),
        };
        match scrubbed {
            Ok(scrubbed) => {
                metrics().maintenance.damage.scrub_bytes.inc_by(scrubbed.bytes);
                if scrubbed.ends_pass {
                    metrics().maintenance.damage.scrub_passes.inc();
                    let rest = started.elapsed() * limits::SCRUB_PAUSE_FACTOR;
                    tokio::time::sleep(rest.max(limits::SCRUB_MIN_PAUSE)).await;
                    started = Instant::now();
                }
            }
            Err(damage) if damage.is_damage() => {
                service.wait_repaired().await;
                started = Instant::now();
            }
            Err(error) => {
                tracing::warn!(%error, "the scrub cannot read the state; retrying");
                tokio::time::sleep(limits::SCRUB_MIN_PAUSE).await;
            }
        }
    }
}
