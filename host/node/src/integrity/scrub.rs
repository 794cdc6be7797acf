//! Paces the [`Scrub`]: small steps, with a pause before each.
//!
//! The first pass after a start or a repair is quick, because damage is most likely then. Later passes take
//! longer pauses, so that the load is small and even.

use std::sync::Arc;
use std::time::Instant;

use instar_env::thread::spawn_blocking;
use instar_env::tick;
use instar_metrics::metrics;
use instar_raft::{ExitStatus, ServiceStatus};
use instar_storage::Scrub;

use crate::limits;

/// Runs on the Raft runtime until it shuts down. The first pass starts with the member.
pub async fn run(mut scrub: Scrub, service: Arc<ServiceStatus>, exit: Arc<ExitStatus>) {
    let (mut started, mut pause) = (Instant::now(), limits::SCRUB_FIRST_PAUSE);
    loop {
        tick::sleep(pause).await;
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
                    tokio::time::sleep_until((started + limits::SCRUB_MIN_PERIOD).into()).await;
                    (started, pause) = (Instant::now(), limits::SCRUB_LATER_PAUSE);
                }
            }
            Err(damage) if damage.is_damage() => {
                service.wait_repaired().await;
                (started, pause) = (Instant::now(), limits::SCRUB_FIRST_PAUSE);
            }
            Err(error) => {
                tracing::warn!(%error, "the scrub cannot read the state; retrying");
                tokio::time::sleep(limits::SCRUB_MIN_PERIOD).await;
            }
        }
    }
}
