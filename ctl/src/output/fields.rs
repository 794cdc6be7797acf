//! The `fields` format: one `"Name" : value` line per field.

use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::KeyValue;

use super::{Format, Reply, simple, table};
use crate::failure::Failure;
use crate::go;

/// Collects lines.
struct Lines {
    text: String,
    hex: bool,
}

pub fn render(reply: &Reply, hex: bool) -> Result<String, Failure> {
    let mut lines = Lines { text: String::new(), hex };
    let known = lines.kv(reply)
        || lines.lease(reply)
        || lines.cluster(reply)
        || lines.auth(reply)
        || lines.file(reply);
    if known { Ok(lines.text) } else { Err(Format::Fields.unsupported()) }
}

impl Lines {
    fn field(&mut self, name: &str, value: impl std::fmt::Display) {
        self.text += &format!("\"{name}\" : {value}\n");
    }

    fn quoted(&mut self, name: &str, value: &[u8]) {
        self.field(name, go::quote(value));
    }

    /// Writes an ID, in hexadecimal with `--hex`.
    fn id(&mut self, name: &str, id: u64) {
        if self.hex { self.field(name, format_args!("{id:x}")) } else { self.field(name, id) }
    }

    fn lease_id(&mut self, name: &str, id: i64) {
        if self.hex { self.field(name, format_args!("{id:016x}")) } else { self.field(name, id) }
    }

    fn header(&mut self, header: &Option<pb::ResponseHeader>) {
        let header = header.unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        // Some responses have no revision.
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    fn pair(&mut self, prefix: &str, pair: &KeyValue) {
        self.quoted(&format!("{prefix}Key"), &pair.key);
        self.field(&format!("{prefix}CreateRevision"), pair.create_revision);
        self.field(&format!("{prefix}ModRevision"), pair.mod_revision);
        self.field(&format!("{prefix}Version"), pair.version);
        self.quoted(&format!("{prefix}Value"), &pair.value);
        self.lease_id(&format!("{prefix}Lease"), pair.lease);
    }

    fn range(&mut self, response: &pb::RangeResponse) {
        self.header(&response.header);
        response.kvs.iter().for_each(|pair| self.pair("", pair));
        self.field("More", response.more);
        self.field("Count", response.count);
    }

    fn put(&mut self, response: &pb::PutResponse) {
        self.header(&response.header);
        response.prev_kv.iter().for_each(|pair| self.pair("Prev", pair));
    }

    fn delete(&mut self, response: &pb::DeleteRangeResponse) {
        self.header(&response.header);
        self.field("Deleted", response.deleted);
        response.prev_kvs.iter().for_each(|pair| self.pair("Prev", pair));
    }

    fn txn(&mut self, response: &pb::TxnResponse) {
        self.header(&response.header);
        self.field("Succeeded", response.succeeded);
        for operation in &response.responses {
            match &operation.response {
                Some(Response::ResponseRange(response)) => self.range(response),
                Some(Response::ResponsePut(response)) => self.put(response),
                Some(Response::ResponseDeleteRange(response)) => self.delete(response),
                Some(Response::ResponseTxn(response)) => self.txn(response),
                None => {}
            }
        }
    }

    fn kv(&mut self, reply: &Reply) -> bool {
        match reply {
            Reply::Get(response) => self.range(response),
            Reply::Put(response) => self.put(response),
            Reply::Delete(response) => self.delete(response),
            Reply::Txn(response) => self.txn(response),
            Reply::Watch(response) => {
                self.header(&response.header);
                for event in &response.events {
                    self.field("Type", simple::event_type(event.r#type));
                    event.prev_kv.iter().for_each(|pair| self.pair("Prev", pair));
                    self.pair("", &event.kv.clone().unwrap_or_default());
                }
            }
            _ => return false,
        }
        true
    }

    fn lease(&mut self, reply: &Reply) -> bool {
        match reply {
            Reply::Grant(response) => {
                self.header(&response.header);
                self.lease_id("ID", response.id);
                self.field("TTL", response.ttl);
            }
            Reply::KeepAlive(response) => {
                self.header(&response.header);
                self.lease_id("ID", response.id);
                self.field("TTL", response.ttl);
            }
            Reply::TimeToLive { response, .. } => {
                self.header(&response.header);
                self.lease_id("ID", response.id);
                self.field("TTL", response.ttl);
                self.field("GrantedTTL", response.granted_ttl);
                response.keys.iter().for_each(|key| self.quoted("Key", key));
            }
            Reply::Leases(response) => {
                self.header(&response.header);
                response.leases.iter().for_each(|lease| self.lease_id("ID", lease.id));
            }
            _ => return false,
        }
        true
    }

    fn cluster(&mut self, reply: &Reply) -> bool {
        match reply {
            Reply::MemberList(response) => {
                self.header(&response.header);
                response.members.iter().for_each(|member| self.member(member));
            }
            Reply::Health(healths) => {
                for health in healths {
                    self.quoted("Endpoint", health.endpoint.as_bytes());
                    self.field("Health", health.is_healthy);
                    self.field("Took", health.took());
                    self.field("Error", &health.error);
                    self.text.push('\n');
                }
            }
            Reply::Status(statuses) => {
                statuses.iter().for_each(|(endpoint, status)| self.status(endpoint, status));
            }
            Reply::HashKv(hashes) => {
                for (endpoint, hash) in hashes {
                    self.header(&hash.header);
                    self.quoted("Endpoint", endpoint.as_bytes());
                    self.field("Hash", hash.hash);
                    self.field("HashRevision", hash.hash_revision);
                    self.text.push('\n');
                }
            }
            Reply::Alarm(response) => {
                self.header(&response.header);
                for alarm in &response.alarms {
                    self.id("MemberID", alarm.member_id);
                    self.field("AlarmType", table::alarm_name(alarm.alarm));
                    self.text.push('\n');
                }
            }
            _ => return false,
        }
        true
    }

    fn member(&mut self, member: &pb::Member) {
        self.id("ID", member.id);
        self.quoted("Name", member.name.as_bytes());
        member.peer_ur_ls.iter().for_each(|url| self.quoted("PeerURL", url.as_bytes()));
        member.client_ur_ls.iter().for_each(|url| self.quoted("ClientURL", url.as_bytes()));
        self.field("IsLearner", member.is_learner);
        self.text.push('\n');
    }

    fn status(&mut self, endpoint: &str, status: &pb::StatusResponse) {
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        self.header(&status.header);
        self.quoted("Version", status.version.as_bytes());
        self.quoted("StorageVersion", status.storage_version.as_bytes());
        self.field("DBSize", status.db_size);
        self.field("DBSizeInUse", status.db_size_in_use);
        self.field("DBSizeQuota", status.db_size_quota);
        self.field("Leader", status.leader);
        self.field("IsLearner", status.is_learner);
        self.field("RaftIndex", status.raft_index);
        self.field("RaftAppliedIndex", status.raft_applied_index);
        self.field("Errors", format_args!("[{}]", status.errors.join(" ")));
        self.quoted("Endpoint", endpoint.as_bytes());
        self.quoted("DowngradeTargetVersion", downgrade.target_version.as_bytes());
        self.field("DowngradeEnabled", downgrade.enabled);
        self.text.push('\n');
    }

    fn auth(&mut self, reply: &Reply) -> bool {
        match reply {
            Reply::RoleGet { response, .. } => {
                self.header(&response.header);
                for permission in &response.perm {
                    let kind = Type::try_from(permission.perm_type);
                    let name = kind.map_or("UNKNOWN", |kind| kind.as_str_name());
                    // etcdctl prints this extra space too.
                    self.field("PermType", format_args!(" {name}"));
                    self.quoted("Key", &permission.key);
                    self.quoted("RangeEnd", &permission.range_end);
                }
            }
            Reply::RoleList(response) => {
                self.header(&response.header);
                let roles = response.roles.iter().map(|role| go::quote(role.as_bytes()));
                let roles: String = roles.map(|role| format!(" {role}")).collect();
                self.text += &format!("\"Roles\" :{roles}\n");
            }
            Reply::Done { header, .. } => self.header(header),
            _ => return false,
        }
        true
    }

    fn file(&mut self, reply: &Reply) -> bool {
        match reply {
            Reply::SnapshotStatus(status) => {
                self.field("Hash", status.hash);
                self.field("Revision", status.revision);
                self.field("Keys", status.keys);
                self.field("Size", status.bytes);
                self.field("Version", &status.version);
            }
            Reply::FileHash(hash) => {
                self.field("Hash", hash.hash);
                self.field("Hash revision", hash.revision);
                self.field("Compact revision", hash.compact_revision);
            }
            _ => return false,
        }
        true
    }
}
