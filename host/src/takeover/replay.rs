//! Builds a state from an etcd member's database and the log entries after it.
//!
//! The entries are applied by the built-in state machine, one at a time, so that each result can be
//! checked. There are few: etcd commits its database every 100 ms.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use instar_apply::{RecoveredState, internal_request};
use instar_config::{Caches, Config, Environment};
use instar_etcd::member::{EtcdMember, MemberError, Replayed, Write};
use instar_node::open_state;
use instar_runtime::{Entry, Machine, Outcome};
use instar_storage::host_table::{HOST_TABLE, SLOTS_ROW, TAKEN_OVER_ROW, with_host_tables};
use instar_storage::takeover::Staged;
use instar_storage::{
    AppliedId, AppliedState, DataDir, DataDirError, Identity, State, StateFormat,
    create_converted_dir,
};
use prost::Message;
use proto::instar::kv::request::Kind;
use proto::instar::kv::{AuthUser, AuthUserQuery};
use proto::instar::log as pb;

use super::error::TakeoverError;
use crate::startup::settings::minimum_lease_ttl_s;

/// What a replay needs, so that it can run on another thread.
#[derive(Clone)]
pub struct Replay {
    pub etcd: Arc<EtcdMember>,
    pub identity: Identity,
    pub machine_cache_dir: Option<PathBuf>,
    pub caches: Caches,
    pub minimum_ttl_s: i64,
}

/// etcd's database as an open state.
pub struct Converted {
    pub state: State,
    pub machine: Machine,
    _data: DataDir,
}

impl Converted {
    /// Applies and commits one command.
    pub fn apply(&mut self, command: Bytes) -> Result<Outcome, TakeoverError> {
        let Self { state, machine, .. } = self;
        let before = state.view().applied_state().clone();
        // Index 0 marks a lease as one of etcd's, like those in the database.
        let entry = Entry { index: 0, time_ms: 0, command };
        let mut applied =
            machine.apply(state.overlay(), before.revision, &[entry]).map_err(failed)?;
        let outcome = applied.outcomes.pop().ok_or_else(|| failed("an entry has no outcome"))?;
        let (revision, digest) = (outcome.revision, before.digest ^ outcome.digest);
        state.commit(applied.overlay.into_writes(), AppliedState { revision, digest, ..before })?;
        state.flush_if_filling()?;
        Ok(outcome)
    }

    pub fn revision(&self) -> u64 {
        self.state.view().applied_state().revision
    }

    pub fn query<R: Message + Default>(&self, kind: Kind) -> Result<R, TakeoverError> {
        let response = self.machine.reader().query(&self.state.view(), &internal_request(kind));
        R::decode(response.map_err(failed)?.body).map_err(failed)
    }
}

impl Replay {
    pub fn new(config: &Config, etcd: EtcdMember) -> Self {
        let EtcdMember { cluster_id, member_id, .. } = etcd;
        Self {
            etcd: Arc::new(etcd),
            identity: Identity { cluster_id, member_id, incarnation: rand::random() },
            machine_cache_dir: config.machine_cache_dir.clone(),
            caches: config.caches,
            minimum_ttl_s: minimum_lease_ttl_s(config),
        }
    }

    /// Creates a data directory from the database alone, for the built-in state machine or for `machine`.
    pub fn convert(
        &self,
        path: &Path,
        environment: Environment,
        machine: Option<&[u8]>,
    ) -> Result<Converted, TakeoverError> {
        self.convert_database(path, environment)?;
        let data = DataDir::open(path, self.identity)?;
        if let Some(component) = machine {
            data.keep_first_machine(component)?;
        }
        let RecoveredState { state, running, stall, .. } = open_state::open(
            &data,
            self.machine_cache_dir.clone(),
            &self.caches,
            Default::default(),
        )?;
        if let Some((_, reason)) = stall {
            return Err(TakeoverError::Machine(reason.to_string()));
        }
        Ok(Converted { state, machine: running.machine, _data: data })
    }

    /// Creates a durable staged directory with the state after the last entry.
    pub fn run(&self, staged: &Staged, environment: Environment) -> Result<(), TakeoverError> {
        let mut converted = self.convert(staged.path(), environment, None)?;
        for write in &self.etcd.writes {
            self.apply(write, &mut converted)?;
        }
        let (machine, state) = (converted.machine.digest(), &mut converted.state);
        let applied_state = AppliedState { machine, ..state.view().applied_state().clone() };
        state.commit(state.overlay().into_writes(), applied_state)?;
        // No member then has to rebuild the key index.
        state.save_derived()?;
        state.persist()?;
        Ok(())
    }

    fn convert_database(&self, path: &Path, environment: Environment) -> Result<(), TakeoverError> {
        let slots = pb::Slots { environment: environment.to_string(), ..pb::Slots::default() };
        let applied_state =
            AppliedState { format: StateFormat::of(environment), ..self.applied_state() };
        let start = (applied_state, with_host_tables(&instar_etcd::backup::tables()));
        Ok(create_converted_dir(path, &self.identity, start, |rows| {
            let read = self.etcd.rows(&mut |table, key, value| Ok(rows.put(table, key, value)?));
            let revision = read.map_err(|error| DataDirError::Source(error.into()))?;
            rows.put(HOST_TABLE, SLOTS_ROW, &slots.encode_to_vec())?;
            rows.put(HOST_TABLE, TAKEN_OVER_ROW, &[])?;
            Ok(revision)
        })?)
    }

    /// The position and the membership after etcd's last entry.
    fn applied_state(&self) -> AppliedState {
        let EtcdMember { last, members, .. } = &*self.etcd;
        let leader = Some(pb::LeaderId { term: last.term, member_id: 0 });
        let membership = pb::StoredMembership {
            log_id: Some(pb::LogId { leader, index: last.index }),
            membership: Some(pb::Membership {
                configs: vec![members.voters()],
                members: members.present.values().cloned().collect(),
            }),
            removed_member_ids: members.removed.iter().copied().collect(),
            ..pb::StoredMembership::default()
        };
        AppliedState {
            applied: Some(AppliedId { term: last.term, leader_id: 0, index: last.index }),
            membership: membership.encode_to_vec().into(),
            ..AppliedState::default()
        }
    }

    fn apply(&self, write: &Write, converted: &mut Converted) -> Result<(), TakeoverError> {
        let refused = |reason: &str| TakeoverError::from(MemberError::entry(write.index, reason));
        let before = converted.revision();
        let auth: AuthUser = converted.query(Kind::AuthUser(AuthUserQuery::default()))?;
        let outcome = converted.apply(write.command(self.minimum_ttl_s))?;
        if let Some(fault) = &outcome.fault {
            return Err(refused(&format!("it exceeds a limit of Instar ({fault})")));
        }
        let replayed = Replayed {
            rejection: outcome.response.err().map(|rejection| rejection.code),
            changed_keys: outcome.revision != before,
            auth_revision: auth.enabled.then_some(auth.auth_revision),
        };
        match write.ambiguity(replayed) {
            Some(reason) => Err(refused(reason)),
            None => Ok(()),
        }
    }
}

fn failed(error: impl ToString) -> TakeoverError {
    TakeoverError::Machine(error.to_string())
}
