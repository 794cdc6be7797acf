//! One replica with an active probe module, and its log.

use bytes::Bytes;
use instar_config::Environment;
use instar_runtime::{Export, Rejection};
use proto::authpb::{Permission, UserAddOptions, permission};
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv::Identity;
use proto::instar::log::ModuleSlot;
use proto::instar::v1::{ModulePermission, ModulePermissions, ModuleSettings};
use serde_json::{Value, json};

use super::probes;
use crate::host_table::MachineDigest;
use crate::module::commands::module_slots;
use crate::tests::fake_log::Log;
use crate::tests::{Replica, machines};

pub const PROBE: &str = "probe";
/// The probe's grant.
pub const PREFIX: &str = "/p/";

pub struct Fixture {
    pub replica: Replica,
    pub log: Log,
    pub digest: MachineDigest,
}

/// A client whose token is newer than every change to users and roles.
pub fn user(name: &str) -> Option<Identity> {
    Some(Identity { user: name.to_owned(), auth_revision: u32::MAX.into() })
}

pub fn with_config(config: &Value) -> ModuleSettings {
    ModuleSettings { config: Some(config.to_string().into()), ..ModuleSettings::default() }
}

pub fn refusal(name: &str) -> Value {
    json!({ "refusal": name })
}

impl Fixture {
    pub fn new() -> Self {
        Self::with(probes::rust(), Environment::NEWEST)
    }

    pub fn with(component: &[u8], environment: Environment) -> Self {
        let mut log = Log::new();
        log.time_ms = Some(0);
        log.settle(None, environment);
        let digest = log.put_module(component, PROBE);
        let mut fixture = Self { replica: Replica::new(1, machines()), log, digest };
        fixture.activate();
        fixture
    }

    pub fn activate(&mut self) {
        let digest = self.digest;
        self.accept(|log| log.activate_module(PROBE, digest, PREFIX));
    }

    /// Appends and applies entries, and returns the response to the last.
    pub fn apply(&mut self, append: impl FnOnce(&mut Log) -> u64) -> Result<Bytes, Rejection> {
        let index = append(&mut self.log);
        self.replica.apply_to(&self.log, index);
        self.response(index)
    }

    pub fn response(&self, index: u64) -> Result<Bytes, Rejection> {
        self.replica.responses.0.lock()[&index].response.clone()
    }

    #[track_caller]
    pub fn accept(&mut self, append: impl FnOnce(&mut Log) -> u64) {
        self.apply(append).expect("the entry is accepted");
    }

    /// Returns the message of an entry that must be rejected.
    #[track_caller]
    pub fn reject(&mut self, append: impl FnOnce(&mut Log) -> u64) -> String {
        self.apply(append).expect_err("the entry is rejected").message
    }

    /// Calls the probe, and returns the results of the script's steps.
    pub fn try_run(&mut self, script: Value) -> Result<Value, Rejection> {
        let body = self.apply(|log| log.call(PROBE, "run", &script.to_string()))?;
        Ok(serde_json::from_slice(&body).expect("JSON"))
    }

    #[track_caller]
    pub fn run(&mut self, script: Value) -> Value {
        self.try_run(script).expect("the script succeeds")
    }

    /// The result of a script with one step.
    #[track_caller]
    pub fn step(&mut self, step: Value) -> Value {
        self.run(json!([step]))[0].take()
    }

    #[track_caller]
    pub fn change(&mut self, settings: ModuleSettings) {
        self.accept(|log| log.configure_module(PROBE, settings));
    }

    #[track_caller]
    pub fn configure(&mut self, config: Value) {
        self.change(with_config(&config));
    }

    /// The value of a key, which must be JSON. `Null` if the key does not exist.
    pub fn value(&self, key: &str) -> Value {
        let value = self.replica.keys().remove(key.as_bytes());
        value.map_or(Value::Null, |value| serde_json::from_slice(&value).expect("JSON"))
    }

    /// Like [`Self::value`], for one of the probe's rows.
    pub fn row(&mut self, key: &str) -> Value {
        let row = self.step(json!({"op": "row_get", "key": key}));
        row.as_str().map_or(Value::Null, |row| serde_json::from_str(row).expect("JSON"))
    }

    pub fn keys(&self) -> Vec<Bytes> {
        self.replica.keys().into_keys().collect()
    }

    pub fn revision(&self) -> u64 {
        self.replica.view().applied_state().revision
    }

    pub fn slot(&self) -> ModuleSlot {
        let mut slots = module_slots(&*self.replica.view()).expect("slots").into_iter();
        slots.find(|slot| slot.name == PROBE).expect("the probe's slot")
    }

    /// How often the probe's export has run.
    pub fn runs(&self, export: Export) -> u64 {
        let usage = self.replica.machines.telemetry().usage().into_iter();
        usage.filter(|it| it.0 == PROBE && it.1 == export).map(|it| it.2.runs).sum()
    }

    /// Restarts the replica, which then runs `init` again.
    pub fn restart(&mut self) {
        self.replica.persist();
        self.replica.crash();
    }

    /// Adds three users, each with a role of the same name: `root`; `app`, which may write under
    /// [`PREFIX`] and call the procedure `run`; and `guest`, which may do nothing.
    pub fn add_users(&mut self) {
        let none = InternalRaftRequest::default;
        for name in ["root", "app", "guest"].map(str::to_owned) {
            let options = Some(UserAddOptions { no_password: true });
            let add = pb::AuthUserAddRequest { name: name.clone(), options, ..Default::default() };
            let role = pb::AuthRoleAddRequest { name: name.clone() };
            let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name };
            for request in [
                InternalRaftRequest { auth_user_add: Some(add), ..none() },
                InternalRaftRequest { auth_role_add: Some(role), ..none() },
                InternalRaftRequest { auth_user_grant_role: Some(grant), ..none() },
            ] {
                self.accept(|log| log.etcd(request));
            }
        }
        let perm_type = permission::Type::Readwrite.into();
        let perm = Some(Permission { perm_type, key: PREFIX.into(), range_end: "/p0".into() });
        let auth_role_grant_permission =
            Some(pb::AuthRoleGrantPermissionRequest { name: "app".to_owned(), perm });
        self.accept(|log| log.etcd(InternalRaftRequest { auth_role_grant_permission, ..none() }));
        let app = ModulePermission { role: "app".to_owned(), procedures: vec!["run".to_owned()] };
        let permissions = Some(ModulePermissions { roles: vec![app] });
        self.change(ModuleSettings { permissions, ..ModuleSettings::default() });
    }

    /// Turns authentication on or off. Further requests are made by root, or by no user.
    pub fn set_auth(&mut self, is_on: bool) {
        let auth_enable = is_on.then_some(pb::AuthEnableRequest {});
        let auth_disable = (!is_on).then_some(pb::AuthDisableRequest {});
        let request = InternalRaftRequest { auth_enable, auth_disable, ..Default::default() };
        self.log.identity = user("root");
        self.accept(|log| log.etcd(request));
        self.log.identity.take_if(|_| !is_on);
    }
}
