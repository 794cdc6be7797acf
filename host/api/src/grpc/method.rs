//! The method table: maps gRPC paths to the methods that the server implements.

use super::status::{Code, Status};
use super::wire::EtcdRequest;

pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The gRPC methods that the server implements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Range,
    RangeStream,
    Put,
    DeleteRange,
    Txn,
    Compact,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    LeaseLeases,
    LeaseKeepAlive,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
    Status,
    Hash,
    HashKv,
    Alarm,
    Defragment,
    Downgrade,
    Snapshot,
    MemberList,
    Watch,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberPromote,
    MoveLeader,
    MachineList,
    MachinePut,
    MachinePrepare,
    MachineShadow,
    MachineActivate,
    MachineRollback,
    MachineFinalise,
    MachineRepair,
    MachineGet,
    UpgradeStatus,
    UpgradeFinalise,
    ModulePut,
    ModuleList,
    ModuleActivate,
    ModuleDisable,
    ModuleRemove,
    ModuleCall,
    ModuleQuery,
    ModuleConfigure,
    ModuleGet,
    ModuleLogs,
    ModuleStatistics,
    BrowseLevel,
    BrowseSearch,
    BrowseMeasure,
    ClusterStatus,
    TransferLeader,
    AddReplica,
    RoundTrips,
    ArchiveBase,
    RevisionTimes,
    LoadTop,
    LoadSizes,
    LoadFollow,
    LoadHistory,
    ChangeTenant,
    ListTenants,
    HealthCheck,
    HealthList,
    HealthWatch,
    Reflection,
    Auth(AuthMethod),
}

impl Method {
    pub(crate) fn find(path: &str) -> Option<Method> {
        Some(match path {
            "/etcdserverpb.KV/Range" => Method::Range,
            "/etcdserverpb.KV/Put" => Method::Put,
            "/etcdserverpb.KV/Txn" => Method::Txn,
            "/etcdserverpb.KV/DeleteRange" => Method::DeleteRange,
            "/etcdserverpb.KV/RangeStream" => Method::RangeStream,
            "/etcdserverpb.KV/Compact" => Method::Compact,
            "/etcdserverpb.Lease/LeaseGrant" => Method::LeaseGrant,
            "/etcdserverpb.Lease/LeaseRevoke" => Method::LeaseRevoke,
            "/etcdserverpb.Lease/LeaseTimeToLive" => Method::LeaseTimeToLive,
            KEEP_ALIVE => Method::LeaseKeepAlive,
            "/etcdserverpb.Lease/LeaseLeases" => Method::LeaseLeases,
            "/v3lockpb.Lock/Lock" => Method::Lock,
            "/v3lockpb.Lock/Unlock" => Method::Unlock,
            "/v3electionpb.Election/Campaign" => Method::Campaign,
            "/v3electionpb.Election/Proclaim" => Method::Proclaim,
            "/v3electionpb.Election/Leader" => Method::Leader,
            "/v3electionpb.Election/Observe" => Method::Observe,
            "/v3electionpb.Election/Resign" => Method::Resign,
            "/etcdserverpb.Maintenance/Status" => Method::Status,
            "/etcdserverpb.Maintenance/Hash" => Method::Hash,
            "/etcdserverpb.Maintenance/HashKV" => Method::HashKv,
            "/etcdserverpb.Maintenance/Alarm" => Method::Alarm,
            "/etcdserverpb.Maintenance/Defragment" => Method::Defragment,
            "/etcdserverpb.Maintenance/Snapshot" => Method::Snapshot,
            "/etcdserverpb.Maintenance/Downgrade" => Method::Downgrade,
            "/etcdserverpb.Cluster/MemberList" => Method::MemberList,
            WATCH => Method::Watch,
            "/etcdserverpb.Cluster/MemberAdd" => Method::MemberAdd,
            "/etcdserverpb.Cluster/MemberRemove" => Method::MemberRemove,
            "/etcdserverpb.Cluster/MemberUpdate" => Method::MemberUpdate,
            "/etcdserverpb.Cluster/MemberPromote" => Method::MemberPromote,
            "/etcdserverpb.Maintenance/MoveLeader" => Method::MoveLeader,
            "/grpc.health.v1.Health/Check" => Method::HealthCheck,
            "/grpc.health.v1.Health/List" => Method::HealthList,
            "/grpc.health.v1.Health/Watch" => Method::HealthWatch,
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
            | "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" => {
                Method::Reflection
            }
            _ => {
                return AuthMethod::find(path)
                    .map(Method::Auth)
                    .or_else(|| Method::of_instar(path));
            }
        })
    }

    fn of_instar(path: &str) -> Option<Method> {
        Some(match path {
            "/instar.v1.Machine/List" => Method::MachineList,
            "/instar.v1.Machine/Put" => Method::MachinePut,
            "/instar.v1.Machine/Prepare" => Method::MachinePrepare,
            "/instar.v1.Machine/Shadow" => Method::MachineShadow,
            "/instar.v1.Machine/Activate" => Method::MachineActivate,
            "/instar.v1.Machine/Rollback" => Method::MachineRollback,
            "/instar.v1.Machine/Finalise" => Method::MachineFinalise,
            "/instar.v1.Machine/Repair" => Method::MachineRepair,
            "/instar.v1.Machine/Get" => Method::MachineGet,
            "/instar.v1.Upgrade/Status" => Method::UpgradeStatus,
            "/instar.v1.Upgrade/Finalise" => Method::UpgradeFinalise,
            "/instar.v1.Module/Put" => Method::ModulePut,
            "/instar.v1.Module/List" => Method::ModuleList,
            "/instar.v1.Module/Activate" => Method::ModuleActivate,
            "/instar.v1.Module/Disable" => Method::ModuleDisable,
            "/instar.v1.Module/Remove" => Method::ModuleRemove,
            "/instar.v1.Module/Call" => Method::ModuleCall,
            "/instar.v1.Module/Query" => Method::ModuleQuery,
            "/instar.v1.Module/Configure" => Method::ModuleConfigure,
            "/instar.v1.Module/Get" => Method::ModuleGet,
            "/instar.v1.Module/Logs" => Method::ModuleLogs,
            "/instar.v1.Module/Statistics" => Method::ModuleStatistics,
            "/instar.v1.Browse/Level" => Method::BrowseLevel,
            "/instar.v1.Browse/Search" => Method::BrowseSearch,
            "/instar.v1.Browse/Measure" => Method::BrowseMeasure,
            "/instar.v1.Cluster/Status" => Method::ClusterStatus,
            "/instar.v1.Cluster/TransferLeader" => Method::TransferLeader,
            "/instar.v1.Cluster/AddReplica" => Method::AddReplica,
            "/instar.v1.Cluster/RoundTrips" => Method::RoundTrips,
            "/instar.v1.Cluster/ArchiveBase" => Method::ArchiveBase,
            "/instar.v1.Cluster/RevisionTimes" => Method::RevisionTimes,
            "/instar.v1.Tenants/Change" => Method::ChangeTenant,
            "/instar.v1.Tenants/List" => Method::ListTenants,
            "/instar.v1.Load/Top" => Method::LoadTop,
            "/instar.v1.Load/Sizes" => Method::LoadSizes,
            "/instar.v1.Load/Follow" => Method::LoadFollow,
            "/instar.v1.Load/History" => Method::LoadHistory,
            _ => return None,
        })
    }

    /// Whether the method uses `Requests` and `Responses`: it streams requests, a component or a
    /// scan, or runs until the client or the server ends it.
    pub(crate) fn is_stream(self) -> bool {
        matches!(
            self,
            Method::HealthWatch
                | Method::Reflection
                | Method::Watch
                | Method::LeaseKeepAlive
                | Method::Observe
                | Method::MachinePut
                | Method::MachineShadow
                | Method::ModulePut
                | Method::ModuleLogs
                | Method::MachineGet
                | Method::ModuleGet
                | Method::BrowseSearch
                | Method::BrowseMeasure
                | Method::LoadSizes
                | Method::LoadFollow
        )
    }

    /// Whether a call lasts for as long as a client wants, so that its duration says nothing about
    /// the server.
    pub(crate) fn is_open_ended(self) -> bool {
        matches!(self, Method::Lock | Method::Campaign | Method::ArchiveBase)
            || self.is_stream() && self != Method::LeaseKeepAlive
    }

    /// Whether a call may change keys, leases, users, members, alarms or components.
    pub(crate) fn may_write(self) -> bool {
        use EtcdRequest::{AuthRoleGet, AuthRoleList, AuthStatus, AuthUserGet, AuthUserList};
        use Method::*;
        match self {
            Put | DeleteRange | Txn | Compact | LeaseGrant | LeaseRevoke | Alarm => true,
            Lock | Unlock | Campaign | Proclaim | Resign | ModuleCall => true,
            MemberAdd | MemberRemove | MemberUpdate | MemberPromote | AddReplica => true,
            MoveLeader | TransferLeader | Defragment | Downgrade | UpgradeFinalise => true,
            ArchiveBase | MachineRepair | ChangeTenant => true,
            MachinePut | MachinePrepare | MachineActivate | MachineRollback | MachineFinalise => {
                true
            }
            ModulePut | ModuleActivate | ModuleConfigure | ModuleDisable | ModuleRemove => true,
            Auth(AuthMethod::Authenticate) => false,
            Auth(AuthMethod::Other(request)) => !matches!(
                request,
                AuthStatus | AuthUserGet | AuthUserList | AuthRoleGet | AuthRoleList
            ),
            Auth(_) => true,
            _ => false,
        }
    }

    /// Whether this is a stream for which the host itself must require the root role.
    pub(crate) fn requires_root(self) -> bool {
        matches!(
            self,
            Method::MachinePut
                | Method::MachineShadow
                | Method::MachineGet
                | Method::ModulePut
                | Method::ModuleLogs
                | Method::ModuleGet
                | Method::LoadSizes
                | Method::LoadFollow
        )
    }

    /// Whether this stream must end when the member goes out of service. The other streams either
    /// fail on their own or are meant to work on an unhealthy member.
    pub(crate) fn needs_service(self) -> bool {
        matches!(self, Method::Watch | Method::LeaseKeepAlive | Method::Observe)
    }
}

/// The services that have at least one implemented method.
pub(crate) const SERVICES: [&str; 18] = [
    AUTH_SERVICE,
    "instar.v1.Browse",
    "instar.v1.Cluster",
    "instar.v1.Load",
    "instar.v1.Machine",
    "instar.v1.Module",
    "instar.v1.Tenants",
    "instar.v1.Upgrade",
    "etcdserverpb.Watch",
    "v3lockpb.Lock",
    "v3electionpb.Election",
    "etcdserverpb.KV",
    "etcdserverpb.Lease",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Cluster",
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
];

/// The status for an unknown method, with grpc-go's texts.
pub(crate) fn no_such_method(path: &str) -> Status {
    let split = path.strip_prefix('/').and_then(|path| path.rsplit_once('/'));
    let message = match split {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if SERVICES.contains(&service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
    };
    Status::new(Code::Unimplemented, message)
}

/// The full name of the Auth service.
const AUTH_SERVICE: &str = "etcdserverpb.Auth";

/// The methods of the Auth service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthMethod {
    Authenticate,
    AuthEnable,
    UserAdd,
    UserChangePassword,
    /// A method that the host only forwards.
    Other(EtcdRequest),
}

impl AuthMethod {
    fn find(path: &str) -> Option<AuthMethod> {
        use EtcdRequest as Request;
        let name = path.strip_prefix('/')?.strip_prefix(AUTH_SERVICE)?.strip_prefix('/')?;
        Some(match name {
            "Authenticate" => AuthMethod::Authenticate,
            "AuthEnable" => AuthMethod::AuthEnable,
            "AuthDisable" => AuthMethod::Other(Request::AuthDisable),
            "AuthStatus" => AuthMethod::Other(Request::AuthStatus),
            "UserAdd" => AuthMethod::UserAdd,
            "UserGet" => AuthMethod::Other(Request::AuthUserGet),
            "UserList" => AuthMethod::Other(Request::AuthUserList),
            "UserDelete" => AuthMethod::Other(Request::AuthUserDelete),
            "UserChangePassword" => AuthMethod::UserChangePassword,
            "UserGrantRole" => AuthMethod::Other(Request::AuthUserGrantRole),
            "UserRevokeRole" => AuthMethod::Other(Request::AuthUserRevokeRole),
            "RoleAdd" => AuthMethod::Other(Request::AuthRoleAdd),
            "RoleGet" => AuthMethod::Other(Request::AuthRoleGet),
            "RoleList" => AuthMethod::Other(Request::AuthRoleList),
            "RoleDelete" => AuthMethod::Other(Request::AuthRoleDelete),
            "RoleGrantPermission" => AuthMethod::Other(Request::AuthRoleGrantPermission),
            "RoleRevokePermission" => AuthMethod::Other(Request::AuthRoleRevokePermission),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::descriptors;

    #[test]
    fn unknown_method_errors_match_grpc_go() {
        for (path, message) in [
            ("/foo", "malformed method name: \"/foo\""),
            ("/", "malformed method name: \"/\""),
            ("/etcdserverpb.Auth/Status", "unknown method Status for service etcdserverpb.Auth"),
            ("/etcdserverpb.Audit/List", "unknown service etcdserverpb.Audit"),
            ("/etcdserverpb.KV/Rang", "unknown method Rang for service etcdserverpb.KV"),
            (
                "/etcdserverpb.Maintenance/Fragment",
                "unknown method Fragment for service etcdserverpb.Maintenance",
            ),
            ("/v3lockpb.Lock/TryLock", "unknown method TryLock for service v3lockpb.Lock"),
            ("/a/b/c", "unknown service a/b"),
        ] {
            assert_eq!(Method::find(path), None);
            assert_eq!(no_such_method(path), Status::new(Code::Unimplemented, message));
        }
    }

    #[test]
    fn all_auth_methods_are_implemented() {
        let methods: Vec<_> = descriptors::all()
            .filter(|method| method.parent_service().full_name() == AUTH_SERVICE)
            .collect();
        assert_eq!(methods.len(), 17);
        for method in methods {
            let path = format!("/{AUTH_SERVICE}/{}", method.name());
            assert!(AuthMethod::find(&path).is_some(), "{path}");
        }
        for path in ["/etcdserverpb.Auth", "/etcdserverpb.Auth/", "/etcdserverpb.Auth/Userget", ""]
        {
            assert_eq!(AuthMethod::find(path), None);
        }
    }
}
