//! What the host itself has to know of authentication: whether it is on, whether a machine knows it, and the key that the
//! tokens of users are signed with.
//!
//! Users, roles and permissions are the KV machine's. Only whether it asks for them at all is looked up in its rows here,
//! because a machine that knows nothing of them must not take over then: it would serve everybody.
//!
//! As in `machine_commands`, what commands do here is a function of the log alone.

use instar_storage::host_table::{HOST_TABLE, TOKEN_KEY_ROW};
use instar_storage::{Overlay, StorageError, Tables, View};
use prost::Message;
use proto::instar::kv::AuthUserQuery;
use proto::instar::kv::request::Kind;
use proto::instar::log as pb;

use super::internal_request::internal_request;
use super::machine::commands::{
    self as machine_commands, Failed, INVALID_ARGUMENT, MachineDigest, refuse,
};
use crate::runtime::{CallError, Machine, QueryError, RuntimeError};

/// Where the machine keeps it, as etcd does in its bucket `auth`: one byte, 1 or 0.
const META: &str = "meta";
const ENABLED: &[u8] = b"authEnabled";

/// Of HMAC-SHA256.
pub const TOKEN_KEY_BYTES: usize = 32;

/// gRPC's code for what a machine does not know.
const UNIMPLEMENTED: u32 = 12;

pub type TokenKey = [u8; TOKEN_KEY_BYTES];

/// Whether users have to show who they are.
pub fn is_enabled(view: &View) -> Result<bool, StorageError> {
    let Some(meta) = view.table_named(META) else { return Ok(false) };
    let mut is_enabled = false;
    view.get(meta, ENABLED, &mut |value| is_enabled = value == [1])?;
    Ok(is_enabled)
}

/// Asks a machine how it would serve a question about a user, which one from before there were any does not know.
///
/// # Errors
/// This member's own failure. A machine's is none: what fails on the question does not know it.
pub fn is_known_to(machine: &Machine) -> Result<bool, RuntimeError> {
    let question = internal_request(Kind::AuthUser(AuthUserQuery::default()));
    match machine.reader().admit(&question, 1) {
        Ok(_) => Ok(true),
        Err(QueryError::Rejected(rejection)) => Ok(rejection.code != UNIMPLEMENTED),
        Err(QueryError::Failed(CallError::Fault(_))) => Ok(false),
        Err(QueryError::Failed(failure @ CallError::Local(_))) => Err(failure.into()),
    }
}

/// Whether all members that have compiled a machine say that it knows authentication. False if none has.
pub fn is_known_everywhere(
    tables: &impl Tables,
    digest: &MachineDigest,
) -> Result<bool, StorageError> {
    let readiness = machine_commands::readiness(tables, digest)?;
    let mut compiled = readiness.values().filter(|ready| ready.refusal.is_empty()).peekable();
    Ok(compiled.peek().is_some() && compiled.all(|ready| ready.knows_authentication))
}

/// What the tokens of this cluster's users are signed with, if there are any.
pub fn token_key(tables: &impl Tables) -> Result<Option<TokenKey>, StorageError> {
    let row = machine_commands::row::<pb::PutTokenKey>(tables, TOKEN_KEY_ROW)?;
    Ok(row.and_then(|row| row.key.as_ref().try_into().ok()))
}

/// Two members may need a key at the same time: the first one counts, and both use it.
pub(crate) fn put_token_key(
    command: &pb::PutTokenKey,
    overlay: &mut Overlay,
) -> Result<(), Failed> {
    if command.key.len() != TOKEN_KEY_BYTES {
        let message = format!("a key for tokens has {TOKEN_KEY_BYTES} bytes");
        return Err(refuse(INVALID_ARGUMENT, message).into());
    }
    if token_key(overlay)?.is_none() {
        overlay.put(HOST_TABLE, TOKEN_KEY_ROW, &command.encode_to_vec())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use proto::instar::log::host_command::Kind as Command;

    use super::*;
    use crate::apply::machine::commands::{CommandContext, carry_out};
    use crate::apply::machine::schema;
    use crate::runtime::{Description, Rejection};
    use instar_storage::host_table::with_host_tables;
    use instar_storage::{AppliedState, State, TableKind, TableSpec, in_memory};

    const ACTIVE: MachineDigest = [1; 32];
    const OTHER: MachineDigest = [2; 32];
    const META_ID: u32 = 2;

    /// A state with a machine, and the commands that come to it.
    struct Replica {
        state: State,
        machine: Description,
        active: MachineDigest,
    }

    impl Replica {
        fn new() -> Replica {
            let meta = TableSpec { id: META_ID, name: META.to_owned(), kind: TableKind::Durable };
            let (name, version) = ("kv".to_owned(), "1".to_owned());
            let machine = Description { name, version, schema_version: 1, tables: vec![meta] };
            let tables = with_host_tables(&machine.tables);
            let state = State::open(Path::new(""), &in_memory(), &tables).expect("a state");
            Replica { state, machine, active: ACTIVE }
        }

        fn carry_out(&mut self, command: Command) -> Result<Bytes, Rejection> {
            let circumstances = CommandContext {
                active: self.active,
                description: &self.machine,
                voters: vec![7],
                environments: Vec::new(),
            };
            let mut overlay = self.state.overlay();
            let answer =
                carry_out(Some(command), &mut overlay, &circumstances).expect("no disk fails");
            self.state
                .commit(overlay.into_writes(), AppliedState::default())
                .expect("no disk fails");
            answer
        }

        fn set_enabled(&mut self, is_enabled: bool) {
            let mut overlay = self.state.overlay();
            overlay.put(META_ID, ENABLED, &[is_enabled.into()]).expect("a row");
            self.state
                .commit(overlay.into_writes(), AppliedState::default())
                .expect("no disk fails");
            assert_eq!(super::is_enabled(&self.state.view()).expect("a row"), is_enabled);
        }

        /// Brings a component that its member has compiled.
        fn put(&mut self, digest: MachineDigest, knows_authentication: bool) {
            let digest = Bytes::copy_from_slice(&digest);
            let chunk = pb::PutChunk {
                digest: digest.clone(),
                size_bytes: 1,
                data: Bytes::from_static(b"c"),
                ..pb::PutChunk::default()
            };
            self.carry_out(Command::PutChunk(chunk)).expect("it is taken");
            let ready = pb::Ready {
                digest,
                member_id: 7,
                name: self.machine.name.clone(),
                schema_version: 1,
                tables: schema::tables_of(&self.machine),
                knows_authentication,
                ..pb::Ready::default()
            };
            self.carry_out(Command::Ready(ready)).expect("it is noted");
        }

        fn activate(&mut self, digest: MachineDigest) -> Result<Bytes, Rejection> {
            let (digest, expected_active) =
                (Bytes::copy_from_slice(&digest), Bytes::copy_from_slice(&self.active));
            self.carry_out(Command::Activate(pb::Activate { digest, expected_active }))
        }
    }

    #[test]
    fn no_machine_takes_over_that_would_serve_everybody() {
        let mut replica = Replica::new();
        replica.put(ACTIVE, true);
        replica.put(OTHER, false);
        replica.set_enabled(true);
        let refused = replica.activate(OTHER).expect_err("it knows no users");
        assert!(refused.message.contains("it knows no users and permissions"), "{refused:?}");
        replica.set_enabled(false);
        replica.activate(OTHER).expect("there are no users");

        // And none is gone back to.
        let (mut replica, expected_active) = (Replica::new(), Bytes::copy_from_slice(&OTHER));
        replica.put(ACTIVE, false);
        replica.put(OTHER, true);
        replica.activate(OTHER).expect("there are no users");
        replica.active = OTHER;
        replica.set_enabled(true);
        assert!(!is_known_everywhere(&*replica.state.view(), &ACTIVE).expect("rows"));
        let back = Command::Rollback(pb::Rollback { expected_active });
        replica.carry_out(back.clone()).expect_err("it knows no users");
        replica.put(ACTIVE, true);
        replica.carry_out(back).expect("it knows them");
    }

    #[test]
    fn the_first_key_for_tokens_stays() {
        let mut replica = Replica::new();
        assert_eq!(token_key(&*replica.state.view()).expect("no row"), None);
        let put = |key: &'static [u8]| Command::PutTokenKey(pb::PutTokenKey { key: key.into() });
        replica.carry_out(put(b"short")).expect_err("it is too short");
        for key in [[5; TOKEN_KEY_BYTES], [6; TOKEN_KEY_BYTES]] {
            let key = Bytes::copy_from_slice(&key);
            replica.carry_out(Command::PutTokenKey(pb::PutTokenKey { key })).expect("there is one");
            let known = token_key(&*replica.state.view()).expect("a row");
            assert_eq!(known, Some([5; TOKEN_KEY_BYTES]));
        }
    }
}
