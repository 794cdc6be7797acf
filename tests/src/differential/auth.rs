//! Auth service requests, and admin requests for which only the authorisation result is compared.

use proto::authpb::Permission;
use proto::etcdserverpb as pb;
use tonic::Status;

use crate::client::Client;

macro_rules! service {
    ($($name:ident: $method:ident($request:ident) -> $response:ident),* $(,)?) => {
        /// A request to the Auth service.
        #[derive(Clone, PartialEq, Debug)]
        pub enum AuthCall {$(
            $name(pb::$request),
        )*}

        #[derive(Clone, PartialEq, Debug)]
        pub enum AuthMessage {$(
            $name(pb::$response),
        )*}

        impl AuthCall {
            pub async fn send(&self, client: &Client) -> Result<AuthMessage, Status> {
                let mut service = client.auth.clone();
                Ok(match self.clone() {$(
                    Self::$name(request) => {
                        AuthMessage::$name(service.$method(request).await?.into_inner())
                    }
                )*})
            }
        }

        impl AuthMessage {
            pub fn header(&self) -> Option<&pb::ResponseHeader> {
                match self {$(
                    Self::$name(message) => message.header.as_ref(),
                )*}
            }

            pub fn header_mut(&mut self) -> &mut Option<pb::ResponseHeader> {
                match self {$(
                    Self::$name(message) => &mut message.header,
                )*}
            }
        }
    };
}

service! {
    Enable: auth_enable(AuthEnableRequest) -> AuthEnableResponse,
    Disable: auth_disable(AuthDisableRequest) -> AuthDisableResponse,
    Status: auth_status(AuthStatusRequest) -> AuthStatusResponse,
    Authenticate: authenticate(AuthenticateRequest) -> AuthenticateResponse,
    UserAdd: user_add(AuthUserAddRequest) -> AuthUserAddResponse,
    UserGet: user_get(AuthUserGetRequest) -> AuthUserGetResponse,
    UserList: user_list(AuthUserListRequest) -> AuthUserListResponse,
    UserDelete: user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse,
    UserChangePassword: user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse,
    UserGrantRole: user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse,
    UserRevokeRole: user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse,
    RoleAdd: role_add(AuthRoleAddRequest) -> AuthRoleAddResponse,
    RoleGet: role_get(AuthRoleGetRequest) -> AuthRoleGetResponse,
    RoleList: role_list(AuthRoleListRequest) -> AuthRoleListResponse,
    RoleDelete: role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse,
    RoleGrantPermission: role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse,
    RoleRevokePermission: role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse,
}

impl AuthMessage {
    /// Normalises the fields in which two servers may differ: tokens, and the order of permissions
    /// on the same key, which Go's sort leaves unspecified.
    pub fn normalise(&mut self) {
        match self {
            Self::Authenticate(reply) => reply.token = (!reply.token.is_empty()).to_string(),
            Self::RoleGet(reply) => {
                let is_same = |a: &Permission, b: &Permission| a.key == b.key;
                for same in reply.perm.chunk_by_mut(is_same) {
                    same.sort_by(|a, b| {
                        (&a.range_end, a.perm_type).cmp(&(&b.range_end, b.perm_type))
                    });
                }
            }
            _ => {}
        }
    }
}

/// Requests whose responses are specific to one server. Only success or the error is compared.
/// Those that would change the cluster target a nonexistent member.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum AdminCall {
    Status,
    Hash,
    Defragment,
    Snapshot,
    ListAlarms,
    DisarmAlarm,
    ListMembers,
    RemoveMember,
    PromoteMember,
    MoveLeader,
}

impl AdminCall {
    pub const ALL: [Self; 10] = [
        Self::Status,
        Self::Hash,
        Self::Defragment,
        Self::Snapshot,
        Self::ListAlarms,
        Self::DisarmAlarm,
        Self::ListMembers,
        Self::RemoveMember,
        Self::PromoteMember,
        Self::MoveLeader,
    ];

    pub async fn send(self, client: &Client) -> Result<(), Status> {
        const UNKNOWN_MEMBER_ID: u64 = 9;
        let mut maintenance = client.maintenance.clone();
        let alarm = |action| pb::AlarmRequest { action, member_id: 0, alarm: 1 };
        match self {
            Self::Status => client.status().await.map(drop),
            Self::Hash => maintenance.hash(pb::HashRequest {}).await.map(drop),
            Self::Defragment => maintenance.defragment(pb::DefragmentRequest {}).await.map(drop),
            Self::Snapshot => {
                let mut parts = maintenance.snapshot(pb::SnapshotRequest {}).await?.into_inner();
                parts.message().await.map(drop)
            }
            Self::ListAlarms => maintenance.alarm(alarm(0)).await.map(drop),
            Self::DisarmAlarm => maintenance.alarm(alarm(2)).await.map(drop),
            Self::ListMembers => client.members().await.map(drop),
            Self::RemoveMember => client.member_remove(UNKNOWN_MEMBER_ID).await.map(drop),
            Self::PromoteMember => client.member_promote(UNKNOWN_MEMBER_ID).await.map(drop),
            Self::MoveLeader => client.move_leader(UNKNOWN_MEMBER_ID).await,
        }
    }
}
