//! The `protobuf` format: the encoded response message.

use prost::Message;
use proto::etcdserverpb as pb;

use super::{Format, Reply};
use crate::failure::Failure;

pub fn render(reply: &Reply) -> Result<Vec<u8>, Failure> {
    Ok(match reply {
        // All header-only messages have the same encoding.
        Reply::Done { header, .. } => pb::LeaseRevokeResponse { header: *header }.encode_to_vec(),
        Reply::Get(response) => response.encode_to_vec(),
        Reply::Put(response) => response.encode_to_vec(),
        Reply::Delete(response) => response.encode_to_vec(),
        Reply::Txn(response) => response.encode_to_vec(),
        Reply::Watch(response) => {
            let mut response = response.clone();
            // Omit the fields that belong to the stream.
            response.watch_id = 0;
            response.fragment = false;
            response.cancel_reason.clear();
            response.encode_to_vec()
        }
        Reply::MemberAdd { response, .. } => response.encode_to_vec(),
        Reply::MemberList(response) | Reply::MembersChanged { response, .. } => {
            response.encode_to_vec()
        }
        Reply::Machines(machines) => machines.encode_to_vec(),
        Reply::PutMachine(response) => response.encode_to_vec(),
        Reply::Shadow(report) => report.encode_to_vec(),
        Reply::Modules(modules) => modules.encode_to_vec(),
        Reply::PutModule(response) => response.encode_to_vec(),
        Reply::MoveLeader { response, .. } => response.encode_to_vec(),
        Reply::Downgrade { response, .. } => response.encode_to_vec(),
        Reply::Alarm(response) => response.encode_to_vec(),
        Reply::RoleGet { response, .. } => response.encode_to_vec(),
        Reply::RoleList(response) => response.encode_to_vec(),
        Reply::UserGet { response, .. } => response.encode_to_vec(),
        Reply::UserList(response) => response.encode_to_vec(),
        Reply::AuthStatus(response) => response.encode_to_vec(),
        Reply::Grant(response) => response.encode_to_vec(),
        Reply::KeepAlive(response) => response.encode_to_vec(),
        Reply::TimeToLive { response, .. } => response.encode_to_vec(),
        Reply::Leases(response) => response.encode_to_vec(),
        Reply::Health(_) | Reply::Status(_) | Reply::HashKv(_) => {
            return Err(Format::Protobuf.unsupported());
        }
        Reply::SnapshotStatus(_) | Reply::FileHash(_) => {
            return Err(Format::Protobuf.unsupported());
        }
    })
}
