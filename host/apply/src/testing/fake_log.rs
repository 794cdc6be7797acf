//! Builds a committed log without Raft.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use instar_config::Environment;
use instar_raft::openraft::entry::EntryPayload;
use instar_raft::types::{Command, Entry, LeaderId, LogId, Member, MemberAttributes, Membership};
use instar_runtime::Description;
pub use instar_storage::component_digest as digest_of;
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest, request_op,
};
use proto::instar::log::host_command::Kind;
use proto::instar::v1::{FailurePolicy, ModuleSettings};
use proto::instar::{kv, log as pb};

use crate::host_table::MachineDigest;
use crate::machine::schema;

const VOTERS: [u64; 3] = [1, 2, 3];

#[derive(Clone, Default)]
pub struct Log {
    entries: Vec<Entry>,
    /// The leader's stamps on further commands. Without `time_ms`, time advances with the index.
    pub time_ms: Option<u64>,
    pub wall_time_ms: u64,
    pub disks_are_full: bool,
    pub least_memory_mib: Option<std::num::NonZeroU32>,
    /// The client that makes further requests and calls.
    pub identity: Option<kv::Identity>,
}

impl Log {
    /// A log that has only the initial membership.
    pub fn new() -> Self {
        let environments = Environment::supported_names();
        let own = Member::new(MemberAttributes { environments, ..MemberAttributes::default() });
        let members: BTreeMap<u64, Member> =
            VOTERS.into_iter().map(|id| (id, own.clone())).collect();
        let membership = Membership::new(vec![BTreeSet::from(VOTERS)], members);
        let mut log = Self::default();
        log.append(EntryPayload::Membership(membership.expect("a membership")));
        log
    }

    pub fn last_index(&self) -> u64 {
        self.entries.len() as u64
    }

    /// The entries `first..=last`.
    pub fn entries(&self, first: u64, last: u64) -> Vec<Entry> {
        let (first, last) = (first as usize, last.min(self.last_index()) as usize);
        if first > last { Vec::new() } else { self.entries[first - 1..last].to_vec() }
    }

    fn append(&mut self, payload: EntryPayload<Command, Membership>) -> u64 {
        let index = self.last_index() + 1;
        let log_id = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
        self.entries.push(Entry { log_id, payload });
        index
    }

    /// Appends a put. Like most methods here, it returns the entry's index.
    pub fn put(&mut self, key: &str, value: &str) -> u64 {
        let put = PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..PutRequest::default()
        };
        self.etcd(InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() })
    }

    /// Appends a transaction that puts one value to many keys. A `lease` of 0 means no lease.
    pub fn put_all(&mut self, keys: &[String], value: &str, lease: i64) -> u64 {
        let put = |key: &String| {
            let (key, value) = (key.clone().into(), value.to_owned().into());
            let put = PutRequest { key, value, lease, ..PutRequest::default() };
            RequestOp { request: Some(request_op::Request::RequestPut(put)) }
        };
        let txn = TxnRequest { success: keys.iter().map(put).collect(), ..TxnRequest::default() };
        self.etcd(InternalRaftRequest { txn: Some(txn), ..InternalRaftRequest::default() })
    }

    /// Appends a deletion of `key..range_end`.
    pub fn delete(&mut self, key: &str, range_end: &str) -> u64 {
        let delete_range = DeleteRangeRequest {
            key: key.to_owned().into(),
            range_end: range_end.to_owned().into(),
            ..DeleteRangeRequest::default()
        };
        let delete_range = Some(delete_range);
        self.etcd(InternalRaftRequest { delete_range, ..InternalRaftRequest::default() })
    }

    pub fn grant(&mut self, id: i64) -> u64 {
        let lease_grant = Some(LeaseGrantRequest { id, ttl: 60 });
        self.etcd(InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() })
    }

    pub fn revoke(&mut self, id: i64) -> u64 {
        let lease_revoke = Some(LeaseRevokeRequest { id });
        self.etcd(InternalRaftRequest { lease_revoke, ..InternalRaftRequest::default() })
    }

    /// Raises or disarms an alarm for the first member.
    pub fn alarm(&mut self, action: AlarmAction, kind: AlarmType) -> u64 {
        let (action, alarm) = (action.into(), kind.into());
        let alarm = Some(AlarmRequest { action, member_id: VOTERS[0], alarm });
        self.etcd(InternalRaftRequest { alarm, ..InternalRaftRequest::default() })
    }

    /// Expires leases, given as (id, index of the grant).
    pub fn expire(&mut self, leases: &[(i64, u64)]) -> u64 {
        let lease = |(id, granted_index): &(i64, u64)| kv::lease_expiry::Lease {
            id: *id,
            granted_index: *granted_index,
        };
        let expiry = kv::LeaseExpiry { leases: leases.iter().map(lease).collect() };
        let kind = Some(kv::request::Kind::LeaseExpiry(expiry));
        self.command(kv::Request { kind }.encode_to_vec())
    }

    pub fn etcd(&mut self, etcd: InternalRaftRequest) -> u64 {
        self.command(kv::Request { kind: Some(kv::request::Kind::Etcd(etcd)) }.encode_to_vec())
    }

    /// Appends raw bytes as a command for the machine.
    pub fn command(&mut self, mut request: Vec<u8>) -> u64 {
        let asker = kv::Asker { identity: self.identity.clone(), by_host: false };
        request.extend(asker.encode_to_vec());
        let command = Command { request: request.into(), ..self.stamped(self.last_index()) };
        self.append(EntryPayload::Normal(command))
    }

    fn stamped(&self, default_time_ms: u64) -> Command {
        let time_ms = self.time_ms.unwrap_or(default_time_ms);
        Command {
            time_ms,
            wall_time_ms: self.wall_time_ms,
            disks_are_full: self.disks_are_full,
            least_memory_mib: self.least_memory_mib,
            ..Command::default()
        }
    }

    fn host(&mut self, kind: Kind) -> u64 {
        self.host_command(Some(kind))
    }

    /// Appends a host command. `None` is one that no version knows.
    pub fn host_command(&mut self, kind: Option<Kind>) -> u64 {
        let request = pb::HostCommand { kind }.encode_to_vec().into();
        self.append(EntryPayload::Normal(Command { request, for_host: true, ..self.stamped(0) }))
    }

    /// Appends chunk `number` of a machine that is uploaded in `chunks` chunks.
    pub fn put_chunk(&mut self, component: &[u8], number: usize, chunks: usize) -> u64 {
        self.chunk(component, (number, chunks), false)
    }

    /// Like `put_chunk`, for a module.
    pub fn put_module_chunk(&mut self, component: &[u8], number: usize, chunks: usize) -> u64 {
        self.chunk(component, (number, chunks), true)
    }

    fn chunk(
        &mut self,
        component: &[u8],
        (number, chunks): (usize, usize),
        for_module: bool,
    ) -> u64 {
        let bytes = component.len().div_ceil(chunks);
        let (start, end) = (bytes * number, component.len().min(bytes * (number + 1)));
        self.host(Kind::PutChunk(pb::PutChunk {
            digest: Bytes::copy_from_slice(&digest_of(component)),
            size_bytes: component.len() as u64,
            offset: start as u64,
            data: Bytes::copy_from_slice(&component[start..end]),
            for_module,
        }))
    }

    /// Uploads a machine in one chunk.
    pub fn put_component(&mut self, component: &[u8]) -> u64 {
        self.put_chunk(component, 0, 1)
    }

    /// Like `ready_on_all`, for a machine with its own description and a dry run on schema 1.
    pub fn ready_as(&mut self, digest: MachineDigest, own: &Description) {
        for member_id in VOTERS {
            self.host(Kind::Ready(pb::Ready {
                digest: Bytes::copy_from_slice(&digest),
                member_id,
                name: own.name.clone(),
                schema_version: own.schema_version,
                tables: schema::tables_of(own),
                rehearsal: Some(pb::Rehearsal { steps: 1, from_schema: 1, ..Default::default() }),
                ..pb::Ready::default()
            }));
        }
    }

    pub fn ready(&mut self, digest: MachineDigest, member_id: u64) -> u64 {
        self.ready_after_dry_run(digest, member_id, None)
    }

    /// Like `ready`, with the result of a dry run.
    pub fn ready_after_dry_run(
        &mut self,
        digest: MachineDigest,
        member_id: u64,
        rehearsal: Option<pb::Rehearsal>,
    ) -> u64 {
        let digest = Bytes::copy_from_slice(&digest);
        // All machines in these tests derive from the built-in one.
        let own = guest_kv::describe();
        let tables = own.tables.iter().map(|it| pb::Table {
            id: it.table,
            name: it.name.to_owned(),
            derived: it.kind == guest_kv::tables::TableKind::Derived,
            locked: false,
        });
        self.host(Kind::Ready(pb::Ready {
            digest,
            member_id,
            name: own.name.to_owned(),
            schema_version: own.schema_version,
            tables: tables.collect(),
            rehearsal,
            knows_authentication: true,
            ..pb::Ready::default()
        }))
    }

    pub fn ready_on_all(&mut self, digest: MachineDigest) {
        for member_id in VOTERS {
            self.ready(digest, member_id);
        }
    }

    pub fn activate(&mut self, digest: MachineDigest, expected: MachineDigest) -> u64 {
        let expected_active = Bytes::copy_from_slice(&expected);
        let digest = Bytes::copy_from_slice(&digest);
        self.host(Kind::Activate(pb::Activate { digest, expected_active, ..Default::default() }))
    }

    pub fn roll_back(&mut self, expected: MachineDigest) -> u64 {
        let expected_active = Bytes::copy_from_slice(&expected);
        self.host(Kind::Rollback(pb::Rollback { expected_active, for_query: false }))
    }

    pub fn finalise(&mut self, expected: MachineDigest) -> u64 {
        let expected_active = Bytes::copy_from_slice(&expected);
        self.host(Kind::Finalise(pb::Finalise { expected_active }))
    }

    /// Moves from one environment, or from none, to another.
    pub fn settle(&mut self, from: Option<Environment>, to: Environment) -> u64 {
        self.host(Kind::Settle(settle(from, to)))
    }

    /// Like `settle`, but proposed by a member with a CPU architecture that no test runs on.
    pub fn settle_elsewhere(&mut self, to: Environment) -> u64 {
        self.host(Kind::Settle(pb::Settle { architecture: "vax".to_owned(), ..settle(None, to) }))
    }

    pub fn migrate(&mut self, step: pb::MigrateStep) -> u64 {
        self.host(Kind::MigrateStep(step))
    }

    pub fn module_ready(&mut self, name: &str, digest: MachineDigest, member_id: u64) -> u64 {
        self.host(Kind::Ready(pb::Ready {
            digest: Bytes::copy_from_slice(&digest),
            member_id,
            name: name.to_owned(),
            ..pb::Ready::default()
        }))
    }

    /// Uploads a module, and reports it ready on all members.
    pub fn put_module(&mut self, component: &[u8], name: &str) -> MachineDigest {
        let digest = digest_of(component);
        self.put_module_chunk(component, 0, 1);
        for member_id in VOTERS {
            self.module_ready(name, digest, member_id);
        }
        digest
    }

    pub fn activate_module(&mut self, name: &str, digest: MachineDigest, prefix: &str) -> u64 {
        self.activate_with(name, digest, prefix, FailurePolicy::Unspecified)
    }

    pub fn activate_with(
        &mut self,
        name: &str,
        digest: MachineDigest,
        prefix: &str,
        policy: FailurePolicy,
    ) -> u64 {
        self.host(Kind::ActivateModule(pb::ActivateModule {
            name: name.to_owned(),
            digest: Bytes::copy_from_slice(&digest),
            prefixes: vec![prefix.to_owned().into()],
            failure_policy: policy.into(),
            ..Default::default()
        }))
    }

    pub fn disable_module(&mut self, name: &str) -> u64 {
        self.host(Kind::DisableModule(pb::DisableModule { name: name.to_owned() }))
    }

    pub fn remove_module(&mut self, name: &str) -> u64 {
        self.host(Kind::RemoveModule(pb::RemoveModule { name: name.to_owned() }))
    }

    /// Appends the leader's next step of a removal.
    pub fn remove_module_step(&mut self, name: &str) -> u64 {
        self.host(Kind::RemoveModuleStep(pb::RemoveModuleStep { name: name.to_owned() }))
    }

    pub fn discard_upload(&mut self, digest: MachineDigest) -> u64 {
        let digest = Bytes::copy_from_slice(&digest);
        self.host(Kind::DiscardUpload(pb::DiscardUpload { digest }))
    }

    pub fn remove_component_step(&mut self, step: pb::RemoveComponentStep) -> u64 {
        self.host(Kind::RemoveComponentStep(step))
    }

    pub fn call(&mut self, name: &str, procedure: &str, argument: &str) -> u64 {
        self.host(Kind::CallModule(pb::CallModule {
            name: name.to_owned(),
            procedure: procedure.to_owned(),
            argument: argument.to_owned().into(),
            identity: self.identity.clone(),
        }))
    }

    pub fn configure_module(&mut self, name: &str, settings: ModuleSettings) -> u64 {
        let (name, settings) = (name.to_owned(), Some(settings));
        self.host(Kind::ConfigureModule(pb::ConfigureModule {
            name,
            settings,
            ..Default::default()
        }))
    }

    pub fn fire_timer(&mut self, module: &str) -> u64 {
        self.host(Kind::FireTimer(pb::FireTimer { name: module.to_owned() }))
    }
}

/// The command as the release with that environment proposed it.
fn settle(from: Option<Environment>, to: Environment) -> pb::Settle {
    let architecture = if to.rules().pins_architecture { instar_config::ARCHITECTURE } else { "" };
    pb::Settle {
        environment: to.to_string(),
        expected: from.map(|from| from.to_string()).unwrap_or_default(),
        architecture: architecture.to_owned(),
        upgrade: None,
    }
}
