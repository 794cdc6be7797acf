//! Dispatches the host commands that run no guest code.
//!
//! Their results depend only on the log: all members execute a command on the same state and write
//! the same rows, in the host table. They compile nothing (`instar_node::prepare` does), and the `Applier`
//! switches machines when it commits their writes.
//!
//! A binary rejects a command that it does not know, and diverges from the members that know it. A
//! new command or field is therefore proposed only once the cluster has moved to an environment that
//! has it (`machine::environment`). New behaviour of an existing one also needs a value in `Rules`.

use bytes::Bytes;
use instar_runtime::Rejection;
use instar_storage::{Overlay, StorageError};
use proto::instar::log::host_command::Kind;

use super::command::{CommandContext, Failed, unknown_command};
use super::machine::{commands as machine_commands, environment, schema, upgrade};
use super::module::{commands as module_commands, former_mounts, missed, removal};
use super::{auth_state, cluster_limits, component_gc, sign_outs, uploads};

/// Executes a host command. A rejected command writes nothing.
pub fn execute(
    command: Option<Kind>,
    overlay: &mut Overlay,
    context: &CommandContext<'_>,
) -> Result<Result<Bytes, Rejection>, StorageError> {
    match try_execute(command, overlay, context) {
        Ok(()) => Ok(Ok(Bytes::new())),
        Err(Failed::Rejected(rejection)) => {
            overlay.discard_entry();
            Ok(Err(rejection))
        }
        Err(Failed::Storage(error)) => Err(error),
    }
}

fn try_execute(
    command: Option<Kind>,
    overlay: &mut Overlay,
    context: &CommandContext<'_>,
) -> Result<(), Failed> {
    match command.ok_or_else(unknown_command)? {
        Kind::PutChunk(chunk) => uploads::put_chunk(&chunk, overlay, context),
        Kind::Ready(ready) => uploads::record_ready(&ready, overlay),
        Kind::DiscardUpload(discard) => uploads::discard(&discard, overlay),
        Kind::Activate(activate) => machine_commands::activate(&activate, overlay, context),
        Kind::Rollback(rollback) => machine_commands::roll_back(&rollback, overlay, context),
        Kind::Finalise(finalise) => schema::finalise(&finalise, overlay, context),
        Kind::Settle(settle) => environment::settle(&settle, overlay, context),
        Kind::RecordUpgrade(progress) => Ok(upgrade::record(&progress, overlay)?),
        Kind::ActivateModule(activate) => module_commands::activate(&activate, overlay, context),
        Kind::ConfigureModule(configure) => module_commands::configure(&configure, overlay),
        Kind::DisableModule(disable) => module_commands::disable(&disable, overlay),
        Kind::AcknowledgeReactions(seen) => missed::acknowledge(&seen, overlay),
        Kind::ReleaseMount(release) => former_mounts::release(&release.prefix, overlay),
        Kind::GrantModule(grant) => module_commands::grant(&grant, overlay),
        Kind::RemoveModule(remove) => removal::begin(&remove, overlay),
        Kind::RemoveModuleStep(step) => removal::execute_step(&step, overlay),
        Kind::RemoveComponentStep(step) => component_gc::execute_step(&step, overlay),
        Kind::PutTokenKey(key) => auth_state::put_token_key(&key, overlay),
        Kind::SignOut(sign_out) => sign_outs::execute(sign_out, overlay),
        Kind::SetLimits(limits) => Ok(cluster_limits::set(limits, overlay)?),
        // The history is no row: the `Applier` records it with the membership.
        Kind::BeginHistory(_) => Ok(()),
        // These run guest code, so `dispatch` executes them.
        Kind::MigrateStep(_)
        | Kind::Repair(_)
        | Kind::SkipRevisions(_)
        | Kind::CallModule(_)
        | Kind::FireTimer(_) => Err(unknown_command().into()),
    }
}
