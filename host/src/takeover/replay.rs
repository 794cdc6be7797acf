//! Builds a state from an etcd member's database and the log entries after it.
//!
//! The entries are applied by the built-in state machine, one at a time, so that each result can be
//! checked. There are few: etcd commits its database every 100 ms.

use std::path::PathBuf;
use std::sync::Arc;

use instar_apply::{RecoveredState, internal_request};
use instar_config::{ARCHITECTURE, Caches, Environment};
use instar_etcd::member::{EtcdMember, MemberError, Replayed, Write};
use instar_node::open_state;
use instar_runtime::{Entry, Machine};
use instar_storage::host_table::{HOST_TABLE, SLOTS_ROW, TAKEN_OVER_ROW, with_host_tables};
use instar_storage::takeover::Staged;
use instar_storage::{
    AppliedId, AppliedState, DataDir, DataDirError, Identity, LogBatch, State, View,
    create_data_dir,
};
use prost::Message;
use proto::instar::kv::request::Kind;
use proto::instar::kv::{AuthUser, AuthUserQuery};
use proto::instar::log as pb;

use super::error::TakeoverError;

/// What a replay needs, so that it can run on another thread.
#[derive(Clone)]
pub struct Replay {
    pub etcd: Arc<EtcdMember>,
    pub identity: Identity,
    pub machine_cache_dir: Option<PathBuf>,
    pub caches: Caches,
    pub minimum_ttl_s: i64,
}

impl Replay {
    /// Creates a durable staged directory with the state after the last entry.
    pub fn run(&self, staged: &Staged, environment: Environment) -> Result<(), TakeoverError> {
        self.convert_database(staged, environment)?;
        let data = DataDir::open(staged.path(), self.identity)?;
        let RecoveredState { mut state, running, stall, .. } = open_state::open(
            &data,
            self.machine_cache_dir.clone(),
            &self.caches,
            Default::default(),
        )?;
        if let Some((_, reason)) = stall {
            return Err(TakeoverError::Machine(reason.to_string()));
        }
        for write in &self.etcd.writes {
            self.apply(write, &running.machine, &mut state)?;
        }
        let machine = running.machine.digest();
        let applied_state = AppliedState { machine, ..state.view().applied_state().clone() };
        state.commit(state.overlay().into_writes(), applied_state)?;
        // No member then has to rebuild the key index.
        while state.lacks_saved_derived() {
            state.save_derived_step()?;
        }
        state.persist()?;
        Ok(())
    }

    fn convert_database(
        &self,
        staged: &Staged,
        environment: Environment,
    ) -> Result<(), TakeoverError> {
        let architecture = if environment.rules().pins_architecture { ARCHITECTURE } else { "" };
        let slots = pb::Slots {
            environment: environment.to_string(),
            architecture: architecture.to_owned(),
            ..pb::Slots::default()
        };
        let start = (self.applied_state(), with_host_tables(&instar_etcd::backup::tables()));
        Ok(create_data_dir(staged.path(), &self.identity, start, |mut builder| {
            let rows = self.etcd.rows(&mut |table, key, value| Ok(builder.put(table, key, value)?));
            let revision = rows.map_err(|error| DataDirError::Source(error.into()))?;
            builder.put(HOST_TABLE, SLOTS_ROW, &slots.encode_to_vec())?;
            builder.put(HOST_TABLE, TAKEN_OVER_ROW, &[])?;
            Ok(builder.finish(revision, &LogBatch::default())?)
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
            history: None,
        };
        AppliedState {
            applied: Some(AppliedId { term: last.term, leader_id: 0, index: last.index }),
            membership: membership.encode_to_vec().into(),
            ..AppliedState::default()
        }
    }

    fn apply(
        &self,
        write: &Write,
        machine: &Machine,
        state: &mut State,
    ) -> Result<(), TakeoverError> {
        let refused = |reason: &str| TakeoverError::from(MemberError::entry(write.index, reason));
        let view = state.view();
        let before = view.applied_state().clone();
        let auth_revision = auth_revision(machine, &view)?;
        // Index 0 marks a lease as one of etcd's, like those in the database.
        let entry = Entry { index: 0, time_ms: 0, command: write.command(self.minimum_ttl_s) };
        let applied = machine.apply(state.overlay(), before.revision, &[entry]).map_err(failed)?;
        let outcome = applied.outcomes.first().ok_or_else(|| failed("an entry has no outcome"))?;
        if let Some(fault) = &outcome.fault {
            return Err(refused(&format!("it exceeds a limit of Instar ({fault})")));
        }
        let rejection = outcome.response.as_ref().err().map(|rejection| rejection.code);
        let revision = outcome.revision;
        let digest = before.digest ^ outcome.digest;
        let changed_keys = revision != before.revision;
        if let Some(reason) = write.ambiguity(Replayed { rejection, changed_keys, auth_revision }) {
            return Err(refused(reason));
        }
        state.commit(applied.overlay.into_writes(), AppliedState { revision, digest, ..before })?;
        Ok(state.flush_if_filling()?)
    }
}

/// The auth revision, if authentication is on.
fn auth_revision(machine: &Machine, view: &Arc<View>) -> Result<Option<u64>, TakeoverError> {
    let request = internal_request(Kind::AuthUser(AuthUserQuery::default()));
    let response = machine.reader().query(view, &request).map_err(failed)?;
    let status = AuthUser::decode(response.body).map_err(failed)?;
    Ok(status.enabled.then_some(status.auth_revision))
}

fn failed(error: impl ToString) -> TakeoverError {
    TakeoverError::Machine(error.to_string())
}
