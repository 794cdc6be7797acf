//! Reads each cluster's revision every second, and keeps logging which cluster is down.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::link::Link;
use super::retry;
use super::status::{Side, Status};
use crate::commands::support::revisions;
use crate::settings::Settings;
use crate::{go, logging};

/// An outage is logged only after this long, so that a leader election causes no warning.
const WARNING_DELAY: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub async fn run(old: &Settings, new: &Settings, status: &Status<'_>) -> Infallible {
    tokio::select! {
        never = observe(Side::Old, old, status) => never,
        never = observe(Side::New, new, status) => never,
    }
}

async fn observe(side: Side, settings: &Settings, status: &Status<'_>) -> Infallible {
    let link = Link::new(settings);
    let cluster = format!("the {} cluster at {}", side.name(), settings.endpoints.join(", "));
    let mut responded = Instant::now();
    let mut warned: Option<Instant> = None;
    loop {
        let result = link.call(revisions::current).await;
        status.note_revision(side, result.as_ref().ok().copied());
        match result {
            Ok(_) => {
                responded = Instant::now();
                if warned.take().is_some() {
                    logging::log("info", &format!("{cluster} responds again"), &[]);
                }
            }
            Err(failure) => {
                let outage = responded.elapsed();
                if outage >= WARNING_DELAY
                    && warned.is_none_or(|it| it.elapsed() >= WARNING_INTERVAL)
                {
                    let outage = go::duration(Duration::from_secs(outage.as_secs()));
                    let message = format!("{cluster} has not responded for {outage}");
                    logging::log("warn", &message, &[("error", &failure.message)]);
                    warned = Some(Instant::now());
                }
            }
        }
        sleep(retry::INTERVAL).await;
    }
}
