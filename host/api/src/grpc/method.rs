//! The method table: maps gRPC paths to the methods that the server implements.

use super::status::{Code, Status};
use super::wire::EtcdRequest;

pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Defines [`Method`] from the path of each variant.
macro_rules! methods {
    ($($path:pat => $name:ident,)*) => {
        /// The gRPC methods that the server implements.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Method {
            $($name,)*
            Auth(AuthMethod),
        }

        impl Method {
            pub(crate) fn find(path: &str) -> Option<Method> {
                match path {
                    $($path => Some(Method::$name),)*
                    _ => AuthMethod::find(path).map(Method::Auth),
                }
            }
        }
    };
}

methods! {
    "/etcdserverpb.KV/Range" => Range,
    "/etcdserverpb.KV/Put" => Put,
    "/etcdserverpb.KV/Txn" => Txn,
    "/etcdserverpb.KV/DeleteRange" => DeleteRange,
    "/etcdserverpb.KV/RangeStream" => RangeStream,
    "/etcdserverpb.KV/Compact" => Compact,
    "/etcdserverpb.Lease/LeaseGrant" => LeaseGrant,
    "/etcdserverpb.Lease/LeaseRevoke" => LeaseRevoke,
    "/etcdserverpb.Lease/LeaseTimeToLive" => LeaseTimeToLive,
    KEEP_ALIVE => LeaseKeepAlive,
    "/etcdserverpb.Lease/LeaseLeases" => LeaseLeases,
    "/v3lockpb.Lock/Lock" => Lock,
    "/v3lockpb.Lock/Unlock" => Unlock,
    "/v3electionpb.Election/Campaign" => Campaign,
    "/v3electionpb.Election/Proclaim" => Proclaim,
    "/v3electionpb.Election/Leader" => Leader,
    "/v3electionpb.Election/Observe" => Observe,
    "/v3electionpb.Election/Resign" => Resign,
    "/etcdserverpb.Maintenance/Status" => Status,
    "/etcdserverpb.Maintenance/Hash" => Hash,
    "/etcdserverpb.Maintenance/HashKV" => HashKv,
    "/etcdserverpb.Maintenance/Alarm" => Alarm,
    "/etcdserverpb.Maintenance/Defragment" => Defragment,
    "/etcdserverpb.Maintenance/Snapshot" => Snapshot,
    "/etcdserverpb.Maintenance/Downgrade" => Downgrade,
    "/etcdserverpb.Cluster/MemberList" => MemberList,
    WATCH => Watch,
    "/etcdserverpb.Cluster/MemberAdd" => MemberAdd,
    "/etcdserverpb.Cluster/MemberRemove" => MemberRemove,
    "/etcdserverpb.Cluster/MemberUpdate" => MemberUpdate,
    "/etcdserverpb.Cluster/MemberPromote" => MemberPromote,
    "/etcdserverpb.Maintenance/MoveLeader" => MoveLeader,
    "/grpc.health.v1.Health/Check" => HealthCheck,
    "/grpc.health.v1.Health/List" => HealthList,
    "/grpc.health.v1.Health/Watch" => HealthWatch,
    "/instar.v1.Machine/List" => MachineList,
    "/instar.v1.Machine/Put" => MachinePut,
    "/instar.v1.Machine/Prepare" => MachinePrepare,
    "/instar.v1.Machine/Shadow" => MachineShadow,
    "/instar.v1.Machine/Activate" => MachineActivate,
    "/instar.v1.Machine/Rollback" => MachineRollback,
    "/instar.v1.Machine/Finalise" => MachineFinalise,
    "/instar.v1.Machine/Repair" => MachineRepair,
    "/instar.v1.Machine/Get" => MachineGet,
    "/instar.v1.Upgrade/Status" => UpgradeStatus,
    "/instar.v1.Upgrade/Finalise" => UpgradeFinalise,
    "/instar.v1.Module/Put" => ModulePut,
    "/instar.v1.Module/List" => ModuleList,
    "/instar.v1.Module/Activate" => ModuleActivate,
    "/instar.v1.Module/Disable" => ModuleDisable,
    "/instar.v1.Module/Remove" => ModuleRemove,
    "/instar.v1.Module/Discard" => ModuleDiscard,
    "/instar.v1.Module/Rollback" => ModuleRollback,
    "/instar.v1.Module/Acknowledge" => ModuleAcknowledge,
    "/instar.v1.Module/Release" => ModuleRelease,
    "/instar.v1.Module/Rows" => ModuleRows,
    "/instar.v1.Module/Preview" => ModulePreview,
    "/instar.v1.Module/Call" => ModuleCall,
    "/instar.v1.Module/Query" => ModuleQuery,
    "/instar.v1.Module/Configure" => ModuleConfigure,
    "/instar.v1.Module/Get" => ModuleGet,
    "/instar.v1.Module/Logs" => ModuleLogs,
    "/instar.v1.Module/Statistics" => ModuleStatistics,
    "/instar.v1.Browse/Level" => BrowseLevel,
    "/instar.v1.Browse/Search" => BrowseSearch,
    "/instar.v1.Browse/Measure" => BrowseMeasure,
    "/instar.v1.Browse/LastDelete" => BrowseLastDelete,
    "/instar.v1.Plans/Limits" => PlanLimits,
    "/instar.v1.Plans/Check" => PlanCheck,
    "/instar.v1.Plans/Apply" => PlanApply,
    "/instar.v1.Cluster/Status" => ClusterStatus,
    "/instar.v1.Cluster/TransferLeader" => TransferLeader,
    "/instar.v1.Cluster/AddReplica" => AddReplica,
    "/instar.v1.Cluster/RoundTrips" => RoundTrips,
    "/instar.v1.Cluster/ArchiveBase" => ArchiveBase,
    "/instar.v1.Cluster/RevisionTimes" => RevisionTimes,
    "/instar.v1.Cluster/SkipRevisions" => SkipRevisions,
    "/instar.v1.Cluster/Limits" => ClusterLimits,
    "/instar.v1.Cluster/SetLimits" => SetLimits,
    "/instar.v1.Tenants/Change" => ChangeTenant,
    "/instar.v1.Tenants/List" => ListTenants,
    "/instar.v1.Tokens/SignOut" => SignOut,
    "/instar.v1.Load/Top" => LoadTop,
    "/instar.v1.Load/Sizes" => LoadSizes,
    "/instar.v1.Load/Follow" => LoadFollow,
    "/instar.v1.Load/History" => LoadHistory,
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
    | "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" => Reflection,
}

impl Method {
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

    /// Whether a call goes on after its permission was checked, and so must end if that is withdrawn.
    pub(crate) fn outlasts_its_check(self) -> bool {
        use Method::*;
        self.is_stream() || matches!(self, RangeStream | Snapshot | Lock | Campaign)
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
            ArchiveBase | SkipRevisions | SetLimits | MachineRepair | ChangeTenant | SignOut => {
                true
            }
            MachinePut | MachinePrepare | MachineActivate | MachineRollback | MachineFinalise => {
                true
            }
            ModulePut | ModuleActivate | ModuleConfigure | ModuleDisable | ModuleRemove
            | ModuleDiscard | ModuleRollback | ModuleAcknowledge | ModuleRelease => true,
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
pub(crate) const SERVICES: [&str; 19] = [
    AUTH_SERVICE,
    "instar.v1.Browse",
    "instar.v1.Cluster",
    "instar.v1.Load",
    "instar.v1.Machine",
    "instar.v1.Module",
    "instar.v1.Tenants",
    "instar.v1.Tokens",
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
