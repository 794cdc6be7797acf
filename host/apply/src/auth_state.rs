//! The authentication state that the host needs: whether authentication is enabled, whether a
//! machine supports it, and the key that signs tokens.
//!
//! Users, roles and permissions belong to the KV machine. The host reads only the enabled flag from
//! its rows: while it is set, a machine without authentication must not become active, because it
//! would serve every client.
//!
//! Like all host commands, the one here depends only on the log.

use instar_runtime::{CallError, Machine, QueryError, RuntimeError};
use instar_storage::host_table::{HOST_TABLE, TOKEN_KEY_ROW};
use instar_storage::{Overlay, StorageError, Tables, View};
use prost::Message;
use proto::instar::kv::AuthUserQuery;
use proto::instar::kv::request::Kind;
use proto::instar::log as pb;

use super::command::{Failed, INVALID_ARGUMENT, reject};
use super::host_table::{self, MachineDigest};
use super::internal_request::internal_request;

/// Location of the enabled flag, as in etcd's `auth` bucket. The value is one byte, 1 or 0.
const META: &str = "meta";
const ENABLED: &[u8] = b"authEnabled";

/// Key length for HMAC-SHA256.
pub const TOKEN_KEY_BYTES: usize = 32;

/// The gRPC code with which a machine rejects an unknown request.
const UNIMPLEMENTED: u32 = 12;

pub type TokenKey = [u8; TOKEN_KEY_BYTES];

/// Whether authentication is enabled.
pub fn is_enabled(view: &View) -> Result<bool, StorageError> {
    is_enabled_in(view, view)
}

/// Like [`is_enabled`], for `tables` that are `view` with later writes.
pub(crate) fn is_enabled_in(view: &View, tables: &impl Tables) -> Result<bool, StorageError> {
    let Some(meta) = view.table_named(META) else { return Ok(false) };
    let mut is_enabled = false;
    tables.get(meta, ENABLED, &mut |value| is_enabled = value == [1])?;
    Ok(is_enabled)
}

/// Whether a machine supports authentication. Probes it with a user query, which older machines
/// reject as unimplemented. A fault also counts as no support.
///
/// # Errors
/// A failure that is local to this member.
pub fn is_known_to(machine: &Machine) -> Result<bool, RuntimeError> {
    let probe = internal_request(Kind::AuthUser(AuthUserQuery::default()));
    match machine.reader().admit(&probe, 1) {
        Ok(_) => Ok(true),
        Err(QueryError::Rejected(rejection)) => Ok(rejection.code != UNIMPLEMENTED),
        Err(QueryError::Failed(CallError::Fault(_))) => Ok(false),
        Err(QueryError::Failed(failure @ CallError::Local(_))) => Err(failure.into()),
    }
}

/// Whether every member that compiled the machine reports that it supports authentication. False if
/// no member has compiled it.
pub fn is_known_everywhere(
    tables: &impl Tables,
    digest: &MachineDigest,
) -> Result<bool, StorageError> {
    let readiness = host_table::readiness(tables, digest)?;
    let mut compiled = readiness.values().filter(|ready| ready.refusal.is_empty()).peekable();
    Ok(compiled.peek().is_some() && compiled.all(|ready| ready.knows_authentication))
}

/// The key that signs this cluster's tokens, if one exists.
pub fn token_key(tables: &impl Tables) -> Result<Option<TokenKey>, StorageError> {
    let row = host_table::row::<pb::PutTokenKey>(tables, TOKEN_KEY_ROW)?;
    Ok(row.and_then(|row| row.key.as_ref().try_into().ok()))
}

/// Stores the token key unless one exists. If two members propose a key concurrently, both use the
/// first.
pub(crate) fn put_token_key(
    command: &pb::PutTokenKey,
    overlay: &mut Overlay,
) -> Result<(), Failed> {
    if command.key.len() != TOKEN_KEY_BYTES {
        let message = format!("a key for tokens has {TOKEN_KEY_BYTES} bytes");
        return Err(reject(INVALID_ARGUMENT, message).into());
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
    use instar_runtime::{Description, Rejection};
    use instar_storage::host_table::with_host_tables;
    use instar_storage::{AppliedState, State, TableKind, TableSpec, in_memory};
    use proto::instar::log::host_command::Kind as Command;

    use super::*;
    use crate::command::CommandContext;
    use crate::host_commands::execute;
    use crate::machine::schema;

    const ACTIVE: MachineDigest = [1; 32];
    const OTHER: MachineDigest = [2; 32];
    const META_ID: u32 = 2;

    /// A state that executes host commands.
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

        fn execute(&mut self, command: Command) -> Result<Bytes, Rejection> {
            let context = CommandContext {
                active: self.active,
                description: &self.machine,
                voters: vec![7],
                environments: Vec::new(),
            };
            let mut overlay = self.state.overlay();
            let reply = execute(Some(command), &mut overlay, &context).expect("no disk fails");
            self.state
                .commit(overlay.into_writes(), AppliedState::default())
                .expect("no disk fails");
            reply
        }

        fn set_enabled(&mut self, is_enabled: bool) {
            let mut overlay = self.state.overlay();
            overlay.put(META_ID, ENABLED, &[is_enabled.into()]).expect("a row");
            self.state
                .commit(overlay.into_writes(), AppliedState::default())
                .expect("no disk fails");
            assert_eq!(super::is_enabled(&self.state.view()).expect("a row"), is_enabled);
        }

        /// Uploads a component and reports it ready.
        fn put(&mut self, digest: MachineDigest, knows_authentication: bool) {
            let digest = Bytes::copy_from_slice(&digest);
            let chunk = pb::PutChunk {
                digest: digest.clone(),
                size_bytes: 1,
                data: Bytes::from_static(b"c"),
                ..pb::PutChunk::default()
            };
            self.execute(Command::PutChunk(chunk)).expect("it is taken");
            let ready = pb::Ready {
                digest,
                member_id: 7,
                name: self.machine.name.clone(),
                schema_version: 1,
                tables: schema::tables_of(&self.machine),
                knows_authentication,
                ..pb::Ready::default()
            };
            self.execute(Command::Ready(ready)).expect("it is noted");
        }

        fn activate(&mut self, digest: MachineDigest) -> Result<Bytes, Rejection> {
            let (digest, expected_active) =
                (Bytes::copy_from_slice(&digest), Bytes::copy_from_slice(&self.active));
            self.execute(Command::Activate(pb::Activate {
                without_voters: Vec::new(),
                digest,
                expected_active,
                is_upgrade: false,
            }))
        }
    }

    #[test]
    fn machine_without_auth_cannot_become_active_while_auth_is_enabled() {
        let mut replica = Replica::new();
        replica.put(ACTIVE, true);
        replica.put(OTHER, false);
        replica.set_enabled(true);
        let rejected = replica.activate(OTHER).expect_err("it knows no users");
        assert!(rejected.message.contains("it knows no users and permissions"), "{rejected:?}");
        replica.set_enabled(false);
        replica.activate(OTHER).expect("there are no users");

        // The same check applies to a rollback.
        let (mut replica, expected_active) = (Replica::new(), Bytes::copy_from_slice(&OTHER));
        replica.put(ACTIVE, false);
        replica.put(OTHER, true);
        replica.activate(OTHER).expect("there are no users");
        replica.active = OTHER;
        replica.set_enabled(true);
        assert!(!is_known_everywhere(&*replica.state.view(), &ACTIVE).expect("rows"));
        let back = Command::Rollback(pb::Rollback { expected_active, for_query: false });
        replica.execute(back.clone()).expect_err("it knows no users");
        replica.put(ACTIVE, true);
        replica.execute(back).expect("it knows them");
    }

    #[test]
    fn first_token_key_wins() {
        let mut replica = Replica::new();
        assert_eq!(token_key(&*replica.state.view()).expect("no row"), None);
        let put = |key: &'static [u8]| Command::PutTokenKey(pb::PutTokenKey { key: key.into() });
        replica.execute(put(b"short")).expect_err("it is too short");
        for key in [[5; TOKEN_KEY_BYTES], [6; TOKEN_KEY_BYTES]] {
            let key = Bytes::copy_from_slice(&key);
            replica.execute(Command::PutTokenKey(pb::PutTokenKey { key })).expect("there is one");
            let known = token_key(&*replica.state.view()).expect("a row");
            assert_eq!(known, Some([5; TOKEN_KEY_BYTES]));
        }
    }
}
