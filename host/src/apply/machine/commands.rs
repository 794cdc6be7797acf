//! The host's own commands: components on their way through the log, and which of them runs.
//!
//! Everything here is a function of the log alone: all members carry a command out on equal states, and come to equal
//! ones. What is kept is in a table of the host's own, durable and in every snapshot, which no machine can name.
//!
//! It compiles nothing (`machine_keeper`), and switches nothing (`apply`).
//!
//! A version that does not know a command refuses it, and its state is another one from then on. So whoever adds a kind, or has
//! one do something else, adds a `runtime::Environment`, and waits with it until the cluster has the new one (`environment`).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use instar_config::limits;
use instar_storage::host_table::{HOST_TABLE, SLOTS_ROW, digest_name};
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;

use super::{environment, schema};
use crate::apply::module::{commands as module_commands, removal};
use crate::apply::{auth_state, component_gc};
use crate::raft::types::Command;
use crate::runtime::{Description, Rejection};

const BLOB: u8 = 1;
const CHUNK: u8 = 2;
const READY: u8 = 3;

/// gRPC's codes.
pub(crate) const INVALID_ARGUMENT: u32 = 3;
pub(crate) const NOT_FOUND: u32 = 5;
pub(crate) const FAILED_PRECONDITION: u32 = 9;

pub type MachineDigest = [u8; 32];

/// Why a command was not carried out. Its text says what to do.
pub(crate) fn refuse(code: u32, message: impl Into<String>) -> Rejection {
    Rejection { code, message: format!("instar: {}", message.into()) }
}

/// A command that failed: by its own fault, or by the storage's.
pub(crate) enum Failed {
    Refused(Rejection),
    Storage(StorageError),
}

impl From<StorageError> for Failed {
    fn from(error: StorageError) -> Self {
        Failed::Storage(error)
    }
}

impl From<Rejection> for Failed {
    fn from(rejection: Rejection) -> Self {
        Failed::Refused(rejection)
    }
}

/// What a command has to know of the cluster, the same on every member.
pub struct CommandContext<'a> {
    pub active: MachineDigest,
    pub description: &'a Description,
    pub voters: Vec<u64>,
    /// The execution environments that all voters have.
    pub environments: Vec<String>,
}

/// What a command of the host's own is; none if this version does not know it.
pub fn kind_of(command: &Command) -> Option<Kind> {
    pb::HostCommand::decode(command.request.clone()).ok()?.kind
}

/// Carries a command out. What it refuses it leaves as it was.
pub fn carry_out(
    command: Option<Kind>,
    overlay: &mut Overlay,
    circumstances: &CommandContext<'_>,
) -> Result<Result<Bytes, Rejection>, StorageError> {
    match try_carry_out(command, overlay, circumstances) {
        Ok(()) => Ok(Ok(Bytes::new())),
        Err(Failed::Refused(rejection)) => {
            overlay.discard_entry();
            Ok(Err(rejection))
        }
        Err(Failed::Storage(error)) => Err(error),
    }
}

fn try_carry_out(
    command: Option<Kind>,
    overlay: &mut Overlay,
    circumstances: &CommandContext<'_>,
) -> Result<(), Failed> {
    let unknown = || refuse(INVALID_ARGUMENT, "this is no command that this version knows");
    match command.ok_or_else(unknown)? {
        Kind::PutChunk(chunk) => put_chunk(&chunk, overlay, circumstances),
        Kind::Ready(ready) => note_ready(&ready, overlay),
        Kind::Activate(activate) => activate_machine(&activate, overlay, circumstances),
        Kind::Rollback(rollback) => roll_back(&rollback, overlay, circumstances),
        Kind::Finalise(finalise) => schema::finalise(&finalise, overlay, circumstances),
        Kind::Settle(settle) => environment::settle(&settle, overlay, circumstances),
        Kind::ActivateModule(activate) => {
            module_commands::activate(&activate, overlay, circumstances)
        }
        Kind::DisableModule(disable) => module_commands::disable(&disable, overlay),
        Kind::GrantModule(grant) => module_commands::grant(&grant, overlay),
        Kind::RemoveModule(remove) => removal::begin(&remove, overlay),
        Kind::RemoveModuleStep(step) => removal::go_on(&step, overlay),
        Kind::RemoveComponentStep(step) => component_gc::go_on(&step, overlay),
        Kind::PutTokenKey(key) => auth_state::put_token_key(&key, overlay),
        // Carried out where machines and modules are run (`migration`, `module_execution`).
        Kind::MigrateStep(_) | Kind::CallModule(_) => Err(unknown().into()),
    }
}

fn put_chunk(
    chunk: &pb::PutChunk,
    overlay: &mut Overlay,
    circumstances: &CommandContext<'_>,
) -> Result<(), Failed> {
    let digest = digest_of(&chunk.digest)?;
    if chunk.size_bytes == 0 || chunk.size_bytes > limits::COMPONENT_BYTES as u64 {
        let limit = limits::COMPONENT_BYTES;
        return Err(refuse(INVALID_ARGUMENT, format!("a component has 1 to {limit} bytes")).into());
    }
    let known = blob(overlay, &digest)?;
    let mut blob = match known {
        Some(blob) => blob,
        None => {
            make_room(overlay, circumstances, chunk.for_module)?;
            let (size_bytes, for_module) = (chunk.size_bytes, chunk.for_module);
            let number = next_number(overlay)?;
            pb::Blob { size_bytes, number, for_module, ..pb::Blob::default() }
        }
    };
    if blob.size_bytes != chunk.size_bytes || blob.for_module != chunk.for_module {
        let message = "another size was named for this component, or it is here as a module already, or as a machine";
        return Err(refuse(INVALID_ARGUMENT, message).into());
    }
    let end = chunk.offset.saturating_add(chunk.data.len() as u64);
    if chunk.offset >= blob.received_bytes {
        if chunk.offset > blob.received_bytes || end > blob.size_bytes || chunk.data.is_empty() {
            let message = "a part of the component is missing; put it again";
            return Err(refuse(FAILED_PRECONDITION, message).into());
        }
        overlay.put(HOST_TABLE, &chunk_key(&digest, blob.chunks), &chunk.data)?;
        blob.received_bytes = end;
        blob.chunks += 1;
    }
    if end == blob.size_bytes {
        // Even if it was there: whoever puts a component again means this one, and none that came since.
        blob.number = next_number(overlay)?;
    }
    Ok(write_blob(overlay, &digest, &blob)?)
}

/// Higher than those of all components that are there.
fn next_number(tables: &impl Tables) -> Result<u64, StorageError> {
    Ok(blobs(tables)?.values().map(|blob| blob.number).max().unwrap_or(0) + 1)
}

/// Drops components that nobody runs or could go back to, the oldest first, so that there is room for one more.
fn make_room(
    overlay: &mut Overlay,
    circumstances: &CommandContext<'_>,
    for_module: bool,
) -> Result<(), StorageError> {
    let slots = slots(overlay)?;
    let modules = module_commands::module_slots(overlay)?;
    let mut blobs: Vec<_> = blobs(overlay)?.into_iter().collect();
    blobs.retain(|(_, blob)| blob.for_module == for_module);
    blobs.sort_by_key(|(_, blob)| blob.number);
    let limit = if for_module { limits::MODULE_BLOBS } else { limits::MACHINE_BLOBS };
    let mut excess = (blobs.len() + 1).saturating_sub(limit);
    for (digest, _) in &blobs {
        if excess == 0 {
            break;
        }
        if *digest == circumstances.active || slots.previous == digest.as_slice() {
            continue;
        }
        if modules.iter().any(|slot| module_commands::needs(slot, digest)) {
            continue;
        }
        remove_component(overlay, digest)?;
        excess -= 1;
    }
    Ok(())
}

/// Removes a component, and what members have said of it.
pub(crate) fn remove_component(
    overlay: &mut Overlay,
    digest: &MachineDigest,
) -> Result<(), StorageError> {
    for kind in [BLOB, CHUNK, READY] {
        let start = key(kind, digest);
        overlay.delete_range(HOST_TABLE, &start, &after_prefix(&start))?;
    }
    Ok(())
}

/// Takes away as much of a component as one entry may, from its end: so what is left has merely begun to arrive. With the last
/// of it goes what members have said of it.
pub(crate) fn shorten_component(
    overlay: &mut Overlay,
    digest: &MachineDigest,
) -> Result<(), StorageError> {
    let (mut blob, mut bytes) = (blob(overlay, digest)?.unwrap_or_default(), 0);
    while blob.chunks > 0 && bytes < limits::MODULE_REMOVED_BYTES {
        blob.chunks -= 1;
        let key = chunk_key(digest, blob.chunks);
        overlay.get(HOST_TABLE, &key, &mut |chunk| bytes += chunk.len())?;
        overlay.delete(HOST_TABLE, &key)?;
    }
    if blob.chunks == 0 {
        return remove_component(overlay, digest);
    }
    blob.received_bytes = blob.received_bytes.saturating_sub(bytes as u64);
    write_blob(overlay, digest, &blob)
}

fn note_ready(ready: &pb::Ready, overlay: &mut Overlay) -> Result<(), Failed> {
    let digest = digest_of(&ready.digest)?;
    if !blob(overlay, &digest)?.as_ref().is_some_and(is_whole) {
        return Err(refuse(NOT_FOUND, "the component is not there any more").into());
    }
    overlay.put(HOST_TABLE, &ready_key(&digest, ready.member_id), &ready.encode_to_vec())?;
    Ok(())
}

fn activate_machine(
    activate: &pb::Activate,
    overlay: &mut Overlay,
    circumstances: &CommandContext<'_>,
) -> Result<(), Failed> {
    let digest = digest_of(&activate.digest)?;
    expect(&activate.expected_active, circumstances)?;
    if digest == circumstances.active {
        return Err(refuse(FAILED_PRECONDITION, "this machine is active already").into());
    }
    whole(overlay, &digest, false)?;
    if whole(overlay, &circumstances.active, false).is_err() {
        let message = "the component of the active machine is not in the state, so there would be no way back: put \
                       any machine again, which brings it there";
        return Err(refuse(FAILED_PRECONDITION, message).into());
    }
    let before = slots(overlay)?;
    let mut successor = None;
    let readiness = readiness(overlay, &digest)?;
    for voter in &circumstances.voters {
        match readiness.get(voter) {
            Some(ready) if ready.refusal.is_empty() => {
                schema::check_successor(&before, circumstances.description, ready).map_err(
                    |reason| {
                        refuse(
                            FAILED_PRECONDITION,
                            format!("this machine cannot take over: {reason}"),
                        )
                    },
                )?;
                successor = Some(ready);
            }
            Some(ready) => {
                let reason = &ready.refusal;
                let message = format!("member {voter:x} cannot run this machine: {reason}");
                return Err(refuse(FAILED_PRECONDITION, message).into());
            }
            None => {
                let message = format!(
                    "member {voter:x} has not compiled this machine yet: wait for it with `instarctl machine prepare`"
                );
                return Err(refuse(FAILED_PRECONDITION, message).into());
            }
        }
    }
    let voters = circumstances.voters.iter().filter_map(|voter| readiness.get(voter));
    let rehearsed = voters.clone().try_for_each(|ready| schema::check_rehearsed(&before, ready));
    rehearsed
        .and_then(|()| schema::compare_rehearsals(voters))
        .map_err(|reason| refuse(FAILED_PRECONDITION, reason))?;
    check_authentication(overlay, &digest)?;
    let mut after = match successor {
        Some(successor) => {
            schema::with_tables(&before, circumstances.description, &successor.tables)
        }
        None => before,
    };
    after.previous = Bytes::copy_from_slice(&circumstances.active);
    after.active = Bytes::copy_from_slice(&digest);
    after.on_probation = true;
    // What the machine before could not go on with, this one may.
    if let Some(migration) = &mut after.migration {
        migration.failure.clear();
    }
    Ok(write_slots(overlay, &after)?)
}

fn roll_back(
    rollback: &pb::Rollback,
    overlay: &mut Overlay,
    circumstances: &CommandContext<'_>,
) -> Result<(), Failed> {
    expect(&rollback.expected_active, circumstances)?;
    let before = slots(overlay)?;
    if before.previous.is_empty() {
        let message = "there is no previous machine to go back to, since the active one was finalised or is itself \
                       what was gone back to; `instarctl machine activate` takes any whose schema is that of the rows";
        return Err(refuse(FAILED_PRECONDITION, message).into());
    }
    check_authentication(overlay, &digest_of(&before.previous)?)?;
    Ok(write_slots(overlay, &rolled_back(&before))?)
}

/// While users have to show who they are, no machine takes over that would not ask them.
fn check_authentication(overlay: &Overlay, digest: &MachineDigest) -> Result<(), Failed> {
    if !auth_state::is_enabled(overlay.base())? || auth_state::is_known_everywhere(overlay, digest)?
    {
        return Ok(());
    }
    let message = "this machine cannot take over: it knows no users and permissions, and would serve everybody, while \
                   authentication is on; turn that off first (`instarctl auth disable`), or take a newer machine";
    Err(refuse(FAILED_PRECONDITION, message).into())
}

/// The slots after a rollback.
pub fn rolled_back(slots: &pb::Slots) -> pb::Slots {
    let active = slots.previous.clone();
    pb::Slots { active, previous: Bytes::new(), on_probation: false, ..slots.clone() }
}

pub fn write_slots(overlay: &mut Overlay, slots: &pb::Slots) -> Result<(), StorageError> {
    overlay.put(HOST_TABLE, SLOTS_ROW, &slots.encode_to_vec())
}

pub(crate) fn expect(expected: &[u8], circumstances: &CommandContext<'_>) -> Result<(), Rejection> {
    if expected == circumstances.active {
        return Ok(());
    }
    let active = digest_name(&circumstances.active);
    Err(refuse(
        FAILED_PRECONDITION,
        format!(
            "{active} is active, and not the machine that was expected: list them, and decide again"
        ),
    ))
}

pub(crate) fn digest_of(bytes: &[u8]) -> Result<MachineDigest, Rejection> {
    bytes.try_into().map_err(|_| refuse(INVALID_ARGUMENT, "a machine's digest has 32 bytes"))
}

/// Whether all of a component has arrived.
pub(crate) fn is_whole(blob: &pb::Blob) -> bool {
    blob.received_bytes == blob.size_bytes
}

/// What there is to know of a machine's component, or of a module's, once all of it is there.
pub(crate) fn whole(
    tables: &impl Tables,
    digest: &MachineDigest,
    for_module: bool,
) -> Result<pb::Blob, Failed> {
    match blob(tables, digest)? {
        Some(blob) if is_whole(&blob) && blob.for_module == for_module => Ok(blob),
        _ => {
            let (what, name) = (if for_module { "the module " } else { "" }, digest_name(digest));
            let message = format!("{what}{name} is not there, or not whole: put it first");
            Err(refuse(NOT_FOUND, message).into())
        }
    }
}

/// Which machines run; empty before the first activation.
pub fn slots(tables: &impl Tables) -> Result<pb::Slots, StorageError> {
    Ok(row(tables, SLOTS_ROW)?.unwrap_or_default())
}

pub(crate) fn blob(
    tables: &impl Tables,
    digest: &MachineDigest,
) -> Result<Option<pb::Blob>, StorageError> {
    row(tables, &key(BLOB, digest))
}

pub(crate) fn write_blob(
    overlay: &mut Overlay,
    digest: &MachineDigest,
    blob: &pb::Blob,
) -> Result<(), StorageError> {
    overlay.put(HOST_TABLE, &key(BLOB, digest), &blob.encode_to_vec())
}

/// A row; none either if this state has no table of the host's.
pub(crate) fn row<M: Message + Default>(
    tables: &impl Tables,
    key: &[u8],
) -> Result<Option<M>, StorageError> {
    if tables.kind(HOST_TABLE).is_none() {
        return Ok(None);
    }
    let mut decoded = None;
    tables.get(HOST_TABLE, key, &mut |value| decoded = Some(M::decode(value)))?;
    decoded.transpose().map_err(|error| StorageError::corrupt("the machines' table", error))
}

/// All components that have begun to arrive.
pub fn blobs(tables: &impl Tables) -> Result<BTreeMap<MachineDigest, pb::Blob>, StorageError> {
    let mut blobs = BTreeMap::new();
    rows(tables, &[BLOB], |key, value| {
        if let (Some(digest), Ok(blob)) = (digest_in(key), pb::Blob::decode(value)) {
            blobs.insert(digest, blob);
        }
    })?;
    Ok(blobs)
}

/// A component, if it is there as a whole.
pub fn component(
    tables: &impl Tables,
    digest: &MachineDigest,
) -> Result<Option<Vec<u8>>, StorageError> {
    if !blob(tables, digest)?.as_ref().is_some_and(is_whole) {
        return Ok(None);
    }
    let mut component = Vec::new();
    rows(tables, &key(CHUNK, digest), |_, value| component.extend_from_slice(value))?;
    Ok(Some(component))
}

/// What members have said of a component.
pub fn readiness(
    tables: &impl Tables,
    digest: &MachineDigest,
) -> Result<BTreeMap<u64, pb::Ready>, StorageError> {
    let mut readiness = BTreeMap::new();
    rows(tables, &key(READY, digest), |_, value| {
        if let Ok(ready) = pb::Ready::decode(value) {
            readiness.insert(ready.member_id, ready);
        }
    })?;
    Ok(readiness)
}

pub(crate) fn rows(
    tables: &impl Tables,
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<(), StorageError> {
    if tables.kind(HOST_TABLE).is_none() {
        return Ok(());
    }
    tables.scan(HOST_TABLE, prefix, &after_prefix(prefix), false, &mut |key, value| {
        visit(key, value);
        ControlFlow::Continue(())
    })
}

/// The first key behind all that begin so.
pub(crate) fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end
}

fn key(kind: u8, digest: &MachineDigest) -> Vec<u8> {
    [&[kind], digest.as_slice()].concat()
}

fn chunk_key(digest: &MachineDigest, number: u32) -> Vec<u8> {
    [&key(CHUNK, digest), number.to_be_bytes().as_slice()].concat()
}

fn ready_key(digest: &MachineDigest, member_id: u64) -> Vec<u8> {
    [&key(READY, digest), member_id.to_be_bytes().as_slice()].concat()
}

fn digest_in(key: &[u8]) -> Option<MachineDigest> {
    key.get(1..33)?.try_into().ok()
}
