//! Error responses: etcd's errors with their gRPC codes and messages (api/v3rpc/rpctypes/error.go),
//! and a few of Instar's own.
//!
//! The host hashes these messages into the state digest, so their wording must not change.

/// An error response. It is identical on every member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// A gRPC status code, never 0.
    pub code: u32,
    pub message: String,
}

impl Rejection {
    pub(crate) fn new(code: u32, message: &str) -> Self {
        Rejection { code, message: message.to_owned() }
    }

    /// The request cannot be decoded. The message is grpc-go's.
    pub(crate) fn malformed() -> Self {
        let text =
            "grpc: error unmarshalling request: proto: cannot parse invalid wire-format data";
        Rejection::new(INTERNAL, text)
    }
}

const UNKNOWN: u32 = 2;
const INVALID_ARGUMENT: u32 = 3;
const NOT_FOUND: u32 = 5;
const PERMISSION_DENIED: u32 = 7;
const RESOURCE_EXHAUSTED: u32 = 8;
const FAILED_PRECONDITION: u32 = 9;
const OUT_OF_RANGE: u32 = 11;
const UNIMPLEMENTED: u32 = 12;
const INTERNAL: u32 = 13;
const DATA_LOSS: u32 = 15;

/// Defines a named constructor for each rejection.
macro_rules! rejections {
    ($($name:ident = $code:ident, $message:literal;)*) => {
        impl Rejection {$(
            pub(crate) fn $name() -> Self {
                Rejection::new($code, $message)
            }
        )*}
    };
}

rejections! {
    empty_key = INVALID_ARGUMENT, "etcdserver: key is not provided";
    key_not_found = INVALID_ARGUMENT, "etcdserver: key not found";
    value_provided = INVALID_ARGUMENT, "etcdserver: value is provided";
    lease_provided = INVALID_ARGUMENT, "etcdserver: lease is provided";
    too_many_ops = INVALID_ARGUMENT, "etcdserver: too many operations in txn request";
    duplicate_key = INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request";
    invalid_sort_option = INVALID_ARGUMENT, "etcdserver: invalid sort option";
    compacted = OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted";
    future_revision = OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision";
    no_space = RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded";
    corrupt_cluster = DATA_LOSS, "etcdserver: corrupt cluster";
    unknown_alarm_action = INVALID_ARGUMENT, "instar: an alarm can be got, activated and deactivated";
    lease_not_found = NOT_FOUND, "etcdserver: requested lease not found";
    lease_exists = FAILED_PRECONDITION, "etcdserver: lease already exists";
    lease_ttl_too_large = OUT_OF_RANGE, "etcdserver: too large lease TTL";
    user_empty = INVALID_ARGUMENT, "etcdserver: user name is empty";
    user_exists = FAILED_PRECONDITION, "etcdserver: user name already exists";
    user_not_found = FAILED_PRECONDITION, "etcdserver: user name not found";
    role_empty = INVALID_ARGUMENT, "etcdserver: role name is empty";
    role_exists = FAILED_PRECONDITION, "etcdserver: role name already exists";
    role_not_found = FAILED_PRECONDITION, "etcdserver: role name not found";
    role_not_granted = FAILED_PRECONDITION, "etcdserver: role is not granted to the user";
    root_user_missing = FAILED_PRECONDITION, "etcdserver: root user does not exist";
    root_role_missing = FAILED_PRECONDITION, "etcdserver: root user does not have root role";
    permission_not_given = INVALID_ARGUMENT, "etcdserver: permission not given";
    permission_not_granted = FAILED_PRECONDITION, "etcdserver: permission is not granted to the role";
    permission_denied = PERMISSION_DENIED, "etcdserver: permission denied";
    invalid_auth_management = INVALID_ARGUMENT, "etcdserver: invalid auth management";
    old_auth_revision = INVALID_ARGUMENT, "etcdserver: revision of auth store is old";
    not_base64 = UNKNOWN, "auth: authentication failed, password was given for no password user";
    plain_password = INVALID_ARGUMENT, "instar: a password has to be hashed before it is in a request";
    name_too_long = INVALID_ARGUMENT, "instar: the name of a user or role is too long";
    tenants_need_auth = FAILED_PRECONDITION, "instar: tenants need authentication: run `instarctl auth enable`";
    tenant_name = INVALID_ARGUMENT, "instar: a tenant's name has 1 to 64 letters, digits, dots, dashes and underscores, and is not root";
    tenant_prefix = INVALID_ARGUMENT, "instar: a tenant's prefix has at most 1024 bytes, and not only 0xff";
    tenant_exists = FAILED_PRECONDITION, "instar: the tenant already exists: change it with `instarctl tenant set`";
    tenant_not_found = NOT_FOUND, "instar: there is no such tenant: see `instarctl tenant list`";
    tenant_overlaps = FAILED_PRECONDITION, "instar: the prefix overlaps that of another tenant: see `instarctl tenant list`";
    too_many_tenants = RESOURCE_EXHAUSTED, "instar: a cluster has at most 1000 tenants";
    second_tenant = FAILED_PRECONDITION, "instar: a user would have the roles of two tenants: see `instarctl tenant list NAME` for their users, and revoke one role first";
    tenant_deleting = FAILED_PRECONDITION, "instar: the tenant is being deleted";
    tenant_not_empty = FAILED_PRECONDITION, "instar: the tenant still has keys or leases";
    stream_sort = UNIMPLEMENTED, "RangeStream does not support custom sort orders";
    stream_filter = UNIMPLEMENTED, "RangeStream does not support revision filters";
    unknown_request = UNIMPLEMENTED, "instar: the state machine does not know this request";
    not_a_command = INVALID_ARGUMENT, "instar: the request does not write, and is no command";
    not_a_query = INVALID_ARGUMENT, "instar: the request writes, and is no query";
}
