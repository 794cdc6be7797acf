//! Has modules compiled that are in the state, as `machine_keeper` has machines, and warns of those that need attention.

use std::collections::BTreeSet;

use instar_config::limits::MODULE_FAILURES;
use instar_storage::StorageError;
use proto::instar::log as pb;
use proto::instar::v1::FailurePolicy;

use super::{GAVE_UP, LOST, MachineKeeper, Refusal};
use crate::apply::machine::commands::MachineDigest;
use crate::apply::module::commands::{is_disabled_by_failures, module_slots};
use crate::metrics::metrics;
use crate::runtime::Fault;

impl MachineKeeper {
    /// What removed modules did here is of no use any more.
    pub(crate) fn forget_removed_modules(&self) -> Result<(), StorageError> {
        let journal = self.machines.journal();
        // Known before the state is looked at: one that has run since has a slot there.
        let known = journal.modules();
        let slots = module_slots(&*self.views.latest())?;
        let is_gone = |name: &&String| slots.iter().all(|slot| slot.name != **name);
        known.iter().filter(is_gone).for_each(|name| journal.forget(name));
        metrics().modules.retain_states(|name| slots.iter().any(|slot| slot.name == name));
        Ok(())
    }

    /// Logs a warning for each module that needs the operator, unless it is among those that were `logged` already.
    pub(crate) fn warn_of_modules(
        &self,
        logged: &mut BTreeSet<String>,
    ) -> Result<(), StorageError> {
        let slots = module_slots(&*self.views.latest())?;
        let warnings: BTreeSet<String> = slots.iter().filter_map(warning).collect();
        for warning in warnings.difference(logged) {
            tracing::warn!("{warning}");
        }
        *logged = warnings;
        Ok(())
    }

    /// What there is to say of a module. It is compiled in a bounded time, as machines are.
    pub(crate) async fn try_out_module(
        &self,
        digest: MachineDigest,
        component: Vec<u8>,
    ) -> Result<pb::Ready, Refusal> {
        let machines = self.machines.clone();
        let compiling = move || match machines.compiled_module(&digest) {
            Some(module) => Ok(module),
            None => machines.try_out_module(component.into()),
        };
        let compiled = tokio::task::spawn_blocking(compiling).await;
        let module = compiled.map_err(|_| Refusal::from(GAVE_UP))??;
        if module.digest() != digest {
            return Err(LOST.into());
        }
        let (name, version) =
            (module.description().name.clone(), module.description().version.clone());
        let digest = instar_storage::host_table::digest_name(&digest);
        tracing::info!(module = name, digest, "a module is compiled");
        Ok(pb::Ready { name, version, ..pb::Ready::default() })
    }
}

fn warning(slot: &pb::ModuleSlot) -> Option<String> {
    let name = &slot.name;
    if is_disabled_by_failures(slot) && !slot.removing {
        let reason = Fault::explain(&slot.last_failure);
        return Some(format!("the module {name:?} is disabled because it kept failing: {reason}"));
    }
    (slot.enabled && slot.failure_policy() == FailurePolicy::Unspecified).then(|| {
        format!(
            "the module {name:?} has no failure policy, so {MODULE_FAILURES} failing requests in a row from any client \
             disable it; once the upgrade is finalised, run `instarctl module activate {name} --on-failure reject`"
        )
    })
}
