//! The leader's task that proposes the modules' timers when they are due.
//!
//! It only decides when to propose. Whether a timer fires is decided when the entry is applied, so
//! an early, duplicate or lost proposal is harmless.
//!
//! Each module's timers are proposed independently, in rounds whose size follows from how long its
//! handler takes. A module whose timers are slow or rejected therefore does not hold up the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use instar_apply::handles::Handle;
use instar_apply::module::timers::{self, Plan, plan};
use instar_env::tick;
use instar_raft::builder::Shared;
use instar_raft::status::MemberStatus;
use instar_raft::types::Command;
use instar_runtime::Outcome;
use instar_storage::{StorageError, Views};
use proto::instar::log::FireTimer;
use proto::instar::log::host_command::Kind;

use crate::limits::MODULE_TIMERS_AT_ONCE;

/// The pause between two looks at the state while entries are being applied.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// The longest sleep, and the longest backoff after a timer could not be fired.
const MAX_INTERVAL: Duration = Duration::from_millis(500);
/// How long applying one round of a module's timers should take.
const ROUND_TIME: Duration = Duration::from_millis(20);
/// The factor by which rounds grow at most, because the first timers say little about later ones.
const ROUND_GROWTH: usize = 4;

pub struct ModuleTimers {
    views: Views,
    status: Arc<MemberStatus>,
    handle: Arc<Handle>,
}

/// The size of the round after one of `timers`, the first of which took `apply_time`.
fn next_round(timers: usize, apply_time: Duration) -> usize {
    let fitting = ROUND_TIME.div_duration_f64(apply_time) as usize;
    fitting.clamp(1, (timers * ROUND_GROWTH).min(MODULE_TIMERS_AT_ONCE))
}

impl ModuleTimers {
    pub fn new(shared: &Shared<Outcome>, views: Views) -> Self {
        let status = shared.status.clone();
        ModuleTimers { views, status, handle: shared.handles.own() }
    }

    pub async fn run(self) {
        crate::history::wait_begun(&self.status).await;
        let mut firing = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        loop {
            let applied_index = self.status.indices.applied();
            let leads = self.status.leader.leads();
            let Plan { fire, wait_ms } = if leads {
                self.checked(plan(&self.views.latest(), self.status.clock.now_ms()))
            } else {
                Plan::default()
            };
            let idle_modules = fire.into_iter().filter(|module| busy.insert(module.clone()));
            firing.extend(idle_modules.map(|module| self.fire_due(module)));
            let wait = Duration::from_millis(wait_ms.unwrap_or(0)).min(2 * MAX_INTERVAL);
            let looked_at = tokio::time::Instant::now();
            let next_look = async {
                // Any entry may have set an earlier timer.
                let changed = async {
                    self.status.indices.wait_applied(applied_index + 1).await;
                    tokio::time::sleep_until(looked_at + MIN_INTERVAL).await;
                };
                tokio::select! {
                    () = changed, if leads => {}
                    () = tick::sleep(MAX_INTERVAL) => {}
                    () = tokio::time::sleep(wait), if wait_ms.is_some() => {}
                }
            };
            tokio::select! {
                Some(module) = firing.next() => busy.retain(|name| *name != module),
                () = next_look => {}
            }
        }
    }

    /// Proposes a module's timers until none is due, and returns its name.
    async fn fire_due(&self, module: String) -> String {
        let mut timers = 1;
        let mut backoff = MIN_INTERVAL;
        while timers > 0 && self.status.leader.leads() {
            let limit = if let Some(apply_time) = self.fire(&module, timers).await {
                // A slow handler gets half of the apply thread's time.
                if apply_time > ROUND_TIME {
                    tokio::time::sleep(apply_time).await;
                }
                backoff = MIN_INTERVAL;
                next_round(timers, apply_time)
            } else {
                // A proposal that has timed out may still be in the log. More would pile up there.
                self.status.indices.wait_applied(self.status.indices.committed()).await;
                tokio::time::sleep(backoff).await;
                backoff = (backoff * 2).min(MAX_INTERVAL);
                1
            };
            let earliest = self.checked(timers::earliest(&*self.views.latest(), &module, limit));
            let now_ms = self.status.clock.now_ms();
            timers = earliest.iter().filter(|(due_ms, _)| *due_ms <= now_ms).count();
            // A disabled module's timers stay due.
            if timers > 0 && !self.is_enabled(&module) {
                break;
            }
        }
        module
    }

    /// Proposes entries for that many timers. Returns how long applying the first took, or `None`
    /// if it fired no timer.
    async fn fire(&self, module: &str, timers: usize) -> Option<Duration> {
        let kind = || Kind::FireTimer(FireTimer { name: module.to_owned() });
        let first = self.handle.submit_background(Command::of_host(kind()));
        // If one of these fails, its timer is still due in the next round.
        join_all((1..timers).map(|_| self.handle.propose_for_host(kind()))).await;
        let (outcome, apply_time) = first.await.ok()?;
        outcome.response.is_ok().then_some(apply_time)
    }

    fn is_enabled(&self, module: &str) -> bool {
        let modules = self.checked(timers::modules_with_timers(&*self.views.latest()));
        modules.iter().any(|name| name == module)
    }

    /// Reports a failed read of the state, and continues as if it had no timers.
    fn checked<T: Default>(&self, read: Result<T, StorageError>) -> T {
        if let Err(error) = &read {
            self.status.exit.storage_failed(error);
        }
        read.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hundred timers that each used all their fuel were proposed at once, and again after every
    /// timeout.
    #[test]
    fn rounds_grow_only_while_the_handler_is_fast() {
        let sizes = |apply_time| {
            let rounds = std::iter::successors(Some(1), |size| Some(next_round(*size, apply_time)));
            rounds.take(6).collect::<Vec<_>>()
        };
        assert_eq!(sizes(Duration::ZERO), [1, 4, 16, 64, 100, 100]);
        assert_eq!(sizes(Duration::from_millis(3)), [1, 4, 6, 6, 6, 6]);
        assert_eq!(sizes(Duration::from_secs(4)), [1; 6]);
        assert_eq!(next_round(100, Duration::from_secs(4)), 1);
    }
}
