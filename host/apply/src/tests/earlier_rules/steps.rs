//! The entries that several logs have.

use instar_config::Environment;
use proto::authpb::UserAddOptions;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv::Identity;
use proto::instar::log::Settle;
use proto::instar::log::host_command::Kind;
use proto::instar::v1::{ModulePermission, ModulePermissions, ModuleSettings};

use super::guests::Guests;
use crate::tests::fake_log::Log;

/// The name of both modules that are written in WAT.
pub const SMALL: &str = "small";
pub const PROBE: &str = "probe";
pub const HOSTILE: &str = "hostile";

/// Unlike [`Log::settle`], it does not depend on the rules or on this CPU.
pub fn settle(log: &mut Log, expected: &str, environment: Environment, architecture: &str) {
    log.host_command(Some(Kind::Settle(Settle {
        environment: environment.to_string(),
        expected: expected.to_owned(),
        architecture: architecture.to_owned(),
        upgrade: None,
    })));
}

/// Uploads and activates a module, and grants it the prefix `/p/`.
pub fn add_module(log: &mut Log, name: &str, component: &[u8]) {
    let digest = log.put_module(component, name);
    log.activate_module(name, digest, "/p/");
}

pub fn add_probe(log: &mut Log, guests: &Guests) {
    add_module(log, PROBE, &guests.probe());
}

/// Makes the probe run a script in `react`.
pub fn react_with(log: &mut Log, script: &str) {
    let config = Some(format!(r#"{{"react":{script}}}"#).into());
    log.configure_module(PROBE, ModuleSettings { config, ..ModuleSettings::default() });
}

/// An empty prefix removes the mount.
pub fn mount(log: &mut Log, module: &str, prefix: &str) {
    let mount = Some(prefix.to_owned());
    log.configure_module(module, ModuleSettings { mount, ..ModuleSettings::default() });
}

/// Puts keys under `/p/`, at most 100 in a transaction.
pub fn fill(log: &mut Log, count: usize) {
    let keys: Vec<_> = (0..count).map(|number| format!("/p/{number:04}")).collect();
    for keys in keys.chunks(100) {
        log.put_all(keys, "value", 0);
    }
}

pub fn put(key: &str, value: &str) -> pb::PutRequest {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    pb::PutRequest { key, value, ..pb::PutRequest::default() }
}

/// A transaction without compares.
pub fn txn(operations: impl IntoIterator<Item = Op>) -> pb::TxnRequest {
    let success = operations.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    pb::TxnRequest { success, ..pb::TxnRequest::default() }
}

pub fn commit(log: &mut Log, operations: impl IntoIterator<Item = Op>) {
    log.etcd(InternalRaftRequest { txn: Some(txn(operations)), ..InternalRaftRequest::default() });
}

/// Makes further requests those of a user whose token is newer than every change to users and roles.
pub fn act_as(log: &mut Log, user: &str) {
    log.identity = Some(Identity { user: user.to_owned(), auth_revision: u32::MAX.into() });
}

/// Adds the users `root` and `app`, each with a role of its name, and turns authentication on. Further
/// requests are root's. `app` has no permissions.
pub fn enable_auth(log: &mut Log) {
    let none = InternalRaftRequest::default;
    for name in ["root", "app"].map(str::to_owned) {
        let options = Some(UserAddOptions { no_password: true });
        let user = pb::AuthUserAddRequest { name: name.clone(), options, ..Default::default() };
        let role = pb::AuthRoleAddRequest { name: name.clone() };
        let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name };
        log.etcd(InternalRaftRequest { auth_user_add: Some(user), ..none() });
        log.etcd(InternalRaftRequest { auth_role_add: Some(role), ..none() });
        log.etcd(InternalRaftRequest { auth_user_grant_role: Some(grant), ..none() });
    }
    log.etcd(InternalRaftRequest { auth_enable: Some(pb::AuthEnableRequest {}), ..none() });
    act_as(log, "root");
}

/// Lets the role `app` call the probe's procedure `run`.
pub fn allow_app(log: &mut Log) {
    let app = ModulePermission { role: "app".to_owned(), procedures: vec!["run".to_owned()] };
    let permissions = Some(ModulePermissions { roles: vec![app] });
    log.configure_module(PROBE, ModuleSettings { permissions, ..ModuleSettings::default() });
}
