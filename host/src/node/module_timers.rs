//! The leader's task that proposes the modules' timers when they are due.
//!
//! It only decides when to propose. Whether a timer fires is decided when the entry is applied, so
//! an early, duplicate or lost proposal is harmless.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use instar_config::limits::MODULE_TIMERS_AT_ONCE;
use instar_storage::{StorageError, View, Views};
use proto::instar::log::FireTimer;
use proto::instar::log::host_command::Kind;

use crate::apply::handles::Handle;
use crate::apply::module::timers;
use crate::raft::clock::ReplicatedClock;
use crate::raft::status::MemberStatus;

/// The pause between two looks at the state while entries are being applied.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// The longest sleep, and the delay after a timer could not be fired.
const MAX_INTERVAL: Duration = Duration::from_millis(500);
/// Replicated time resumes from the last entry after a restart. While timers wait, an idle leader
/// therefore logs the time at this interval, or restarts could postpone them forever.
const TIME_CHECKPOINT_MS: u64 = 10_000;

pub struct ModuleTimers {
    pub views: Views,
    pub status: Arc<MemberStatus>,
    pub clock: Arc<ReplicatedClock>,
    pub handle: Arc<Handle>,
}

/// What to do at one point in time.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The module of each entry to propose.
    pub fire: Vec<String>,
    /// How long until the next timer is due.
    pub wait_ms: Option<u64>,
}

pub(crate) fn plan(view: &View, now_ms: u64) -> Result<Plan, StorageError> {
    let (mut plan, modules) = (Plan::default(), timers::modules_with_timers(view)?);
    for module in &modules {
        for (due_ms, _) in timers::earliest(view, module, MODULE_TIMERS_AT_ONCE)? {
            if due_ms > now_ms {
                plan.wait_ms = plan.wait_ms.into_iter().chain([due_ms - now_ms]).min();
                break;
            }
            plan.fire.push(module.clone());
        }
    }
    let idle_ms = now_ms.saturating_sub(view.applied_state().time_ms);
    if plan.fire.is_empty() && idle_ms >= TIME_CHECKPOINT_MS {
        plan.fire.extend(modules.into_iter().next());
    }
    Ok(plan)
}

impl ModuleTimers {
    pub async fn run(self) {
        loop {
            if !self.status.leads() {
                tokio::time::sleep(MAX_INTERVAL).await;
                continue;
            }
            let applied_index = self.status.applied_index();
            let planned = plan(&self.views.latest(), self.clock.now_ms());
            let Plan { fire, wait_ms } = planned.unwrap_or_else(|error| {
                self.status.storage_failed(&error);
                Plan::default()
            });
            let wait = wait_ms.map_or(MAX_INTERVAL, Duration::from_millis).min(MAX_INTERVAL);
            if fire.is_empty() {
                tokio::time::sleep(MIN_INTERVAL.min(wait)).await;
                // Any entry may have set an earlier timer.
                let changed = self.status.wait_applied(applied_index + 1);
                drop(tokio::time::timeout(wait.saturating_sub(MIN_INTERVAL), changed).await);
            } else if !self.fire(fire).await {
                tokio::time::sleep(wait).await;
            }
        }
    }

    /// Proposes the entries together, and returns whether any timer fired.
    async fn fire(&self, modules: Vec<String>) -> bool {
        let propose = |name| self.handle.propose_for_host(Kind::FireTimer(FireTimer { name }));
        let outcomes = join_all(modules.into_iter().map(propose)).await;
        outcomes.iter().flatten().any(|outcome| outcome.response.is_ok())
    }
}
