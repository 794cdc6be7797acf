//! Checks the derived tables after a rollback, and has them rebuilt if the machine on probation has
//! left wrong rows there.
//!
//! A rebuild in the rollback's own entry would stop a large cluster for seconds, and is hardly ever
//! needed. The state records that a check is due, so a new leader repeats an unfinished one.

use std::sync::Arc;
use std::time::Duration;

use instar_apply::handles::Handle;
use instar_apply::machine::repair::derived_fault;
use instar_config::logging;
use instar_env::tick;
use instar_raft::status::MemberStatus;
use instar_runtime::ComponentRegistry;
use instar_storage::Views;
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;

use super::background;

const INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a check that this member could not complete.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Runs on the Raft runtime until the member stops.
pub async fn run(
    views: Views,
    registry: Arc<ComponentRegistry>,
    status: Arc<MemberStatus>,
    handle: Arc<Handle>,
) {
    let mut leadership = status.leader.subscribe_leadership();
    loop {
        if !status.leader.leads() && leadership.changed().await.is_err() {
            return;
        }
        tick::sleep(INTERVAL).await;
        let view = views.latest();
        let slots = match instar_apply::slots(&*view) {
            Ok(slots) => slots,
            Err(error) => {
                status.exit.storage_failed(&error);
                continue;
            }
        };
        let rollback_index = slots.unchecked_rollback;
        let is_due = rollback_index != 0 && !slots.on_probation && status.leader.leads();
        let machine = if is_due { registry.compiled(&view.applied_state().machine) } else { None };
        let Some(machine) = machine else { continue };
        let checked = background::run("rollback-check", move |cancellation| {
            derived_fault(&machine, &view, &mut |_, _| cancellation.check())
                .map_err(std::io::Error::other)
        });
        let fault = match checked.await.flatten() {
            Ok(fault) => fault,
            Err(error) => {
                tracing::warn!(%error, "cannot check the derived tables after a rollback");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        if let Some(fault) = &fault {
            tracing::error!(fault, "the machine that was rolled back has left wrong derived rows");
        }
        let repair = pb::Repair { rows: Vec::new(), rebuilds: fault.is_some(), rollback_index };
        // After a rejection or a failure, the state says whether the check is still due.
        if let Err(error) = handle.propose_for_host(Kind::Repair(repair)).await {
            logging::debug!(%error, "proposing the result of a rollback's check failed");
        }
    }
}
