//! Carries out the steps of an upgrade. A step that is interrupted can be planned and taken again.

use std::sync::Arc;

use bytes::Bytes;
use instar_apply::handles::Handle;
use instar_apply::machine::environment;
use instar_apply::{NewSettings, check_module_settings};
use instar_config::{Environment, PRODUCT_VERSION};
use instar_env::thread::spawn_blocking;
use instar_runtime::{CallError, ComponentRegistry, QueryError};
use instar_storage::Views;
use proto::instar::log::host_command::Kind;
use proto::instar::log::upgrade_progress::{Left, Pace};
use proto::instar::log::{self as pb, ModuleSlot, Slots, UpgradeProgress};

use super::error::UpgradeError;
use super::outdated::Successor;
use super::plan::{Plan, Planner, Step};
use crate::upload::{self, Upload};

pub async fn propose(handle: &Handle, kind: Kind) -> Result<(), UpgradeError> {
    handle.propose_for_host(kind).await?.response.map(drop).map_err(UpgradeError::Rejected)
}

fn progress(pace: Pace) -> UpgradeProgress {
    UpgradeProgress { release: PRODUCT_VERSION.to_owned(), pace: pace.into(), ..Default::default() }
}

/// Begins the upgrade, or raises its pace. A member of the previous release stalls at a `Settle`, but
/// would reject a `RecordUpgrade`, and diverge.
pub async fn begin(handle: &Handle, slots: &Slots, pace: Pace) -> Result<(), UpgradeError> {
    if environment::of(slots) == Environment::NEWEST {
        return propose(handle, Kind::RecordUpgrade(progress(pace))).await;
    }
    let settle = environment::command(slots, Environment::NEWEST);
    propose(handle, Kind::Settle(pb::Settle { upgrade: Some(progress(pace)), ..settle })).await?;
    tracing::info!(
        "finalised the upgrade to {PRODUCT_VERSION}: the previous binary cannot run this cluster any more"
    );
    Ok(())
}

pub struct Context<'a> {
    pub views: &'a Views,
    pub machines: &'a Arc<ComponentRegistry>,
    pub handle: &'a Handle,
    pub planner: &'a Planner,
}

impl Context<'_> {
    pub async fn take(&self, step: &Step, plan: &Plan, pace: Pace) -> Result<(), UpgradeError> {
        tracing::info!("the upgrade goes on with {step}");
        let active = self.machines.active().digest();
        let kind = match step {
            Step::Begin => return begin(self.handle, &plan.slots, pace).await,
            Step::UploadMachine(successor) => {
                if let Some(component) = self.machines.component(&active) {
                    self.upload(&component, Upload::ActiveMachine).await?;
                }
                return self.upload(&successor.component, Upload::Machine).await;
            }
            Step::ActivateMachine(successor) => Kind::Activate(pb::Activate {
                digest: Bytes::copy_from_slice(&successor.digest),
                // Before the first activation, the slots name no state machine.
                expected_active: match &plan.slots.active[..] {
                    [] => Bytes::copy_from_slice(&active),
                    _ => plan.slots.active.clone(),
                },
                without_voters: Vec::new(),
                is_upgrade: true,
            }),
            Step::FinaliseMachine => {
                Kind::Finalise(pb::Finalise { expected_active: plan.slots.active.clone() })
            }
            Step::UploadModule(slot, successor) | Step::ActivateModule(slot, successor) => {
                if let Some(reason) = self.objection(slot, successor).await? {
                    tracing::warn!(module = slot.name, "the upgrade leaves a module: {reason}");
                    self.planner.leave(slot, reason);
                    return Ok(());
                }
                if matches!(step, Step::UploadModule(..)) {
                    return self.upload(&successor.component, Upload::Module).await;
                }
                Kind::ActivateModule(pb::ActivateModule {
                    name: slot.name.clone(),
                    digest: Bytes::copy_from_slice(&successor.digest),
                    replaces: slot.digest.clone(),
                    ..Default::default()
                })
            }
            Step::Complete => {
                let left = plan
                    .left
                    .iter()
                    .map(|it| Left { digest: it.digest.clone(), reason: it.reason.clone() });
                Kind::RecordUpgrade(UpgradeProgress {
                    is_complete: true,
                    left: left.collect(),
                    ..progress(pace)
                })
            }
        };
        propose(self.handle, kind).await
    }

    async fn upload(&self, component: &Bytes, kind: Upload) -> Result<(), UpgradeError> {
        let chunks = upload::chunks(&self.views.latest(), component, kind)?;
        for chunk in chunks {
            propose(self.handle, Kind::PutChunk(chunk)).await?;
        }
        Ok(())
    }

    /// Why the successor of a module must not be activated without an operator.
    async fn objection(
        &self,
        slot: &ModuleSlot,
        successor: &Successor,
    ) -> Result<Option<String>, UpgradeError> {
        let (views, machines) = (self.views.clone(), self.machines.clone());
        let (grants, Successor { digest, component }) = (slot.prefixes.clone(), successor.clone());
        let checked = spawn_blocking(move || {
            let module = match machines.compiled_module(&digest) {
                Some(module) => module,
                None => machines.compile_untrusted_module(component)?,
            };
            let unchanged = NewSettings::Changed(None);
            objection(check_module_settings(
                &views.latest(),
                &machines,
                &module,
                &unchanged,
                &grants,
            ))
        });
        checked.await.map_err(|_| UpgradeError::Stopping)?
    }
}

/// Judges the check of a module's successor with the module's settings.
pub fn objection(
    checked: Result<instar_apply::Checked, QueryError>,
) -> Result<Option<String>, UpgradeError> {
    let rejects = |reason: &dyn std::fmt::Display| {
        Some(format!("its successor rejects its settings: {reason}"))
    };
    match checked {
        Ok(checked) if checked.has_activation_hook => {
            Ok(Some("its successor converts its rows".to_owned()))
        }
        Ok(_) => Ok(None),
        Err(QueryError::Rejected(rejection)) => Ok(rejects(&rejection.message)),
        Err(QueryError::Failed(CallError::Fault(fault))) => Ok(rejects(&fault)),
        Err(local) => Err(local.into()),
    }
}
