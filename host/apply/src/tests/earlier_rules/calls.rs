//! The logs for rules of a module's calls, timers, mounts and versions. Each comment says what happens
//! under the earlier value.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{AlarmType, PutRequest};
use proto::instar::kv;
use proto::instar::log::ActivateModule;
use proto::instar::log::host_command::Kind;
use proto::instar::v1::change_tenant_request::Action;
use proto::instar::v1::{ChangeTenantRequest, ModuleSettings, TenantLimits};

use super::guests::{Guests, small_module_1, small_module_2};
use super::steps::{
    PROBE, SMALL, act_as, add_module, add_probe, allow_app, commit, enable_auth, mount, put,
};
use crate::tests::fake_log::Log;

/// A script that increments a key.
const ADD: &str = r#"[{"op":"add","key":"/p/count"}]"#;

/// Makes the probe write a private row with a value of this size.
fn put_row(log: &mut Log, bytes: usize) {
    let value = "v".repeat(bytes);
    log.call(PROBE, "run", &format!(r#"[{{"op":"row_put","key":"row","value":"{value}"}}]"#));
}

/// The call returns the revision 0.
pub fn empty_store_revision(log: &mut Log, _: &Guests) {
    add_module(log, SMALL, &small_module_1());
    log.call(SMALL, "revision", "");
}

/// Each delete might hide a key, so the range fetches the large values too, which exceed the module's
/// memory. It does not stop and begin again key by key, which would leave the call less fuel.
pub fn imports_stop_at_limits(log: &mut Log, guests: &Guests) {
    log.put("/p/first", "value");
    for number in 0..4 {
        log.put(&format!("/p/large/{number}"), &"v".repeat(1 << 20));
    }
    add_probe(log, guests);
    let memory_bytes = Some(3 << 20);
    log.configure_module(PROBE, ModuleSettings { memory_bytes, ..ModuleSettings::default() });
    let script = r#"[
        {"op":"repeat","times":4,"steps":[{"op":"delete","key":"/p/absent/{i}"}]},
        {"op":"range","start":"/p/","end":"/p0","limit":1},
        {"op":"fuel_left"}
    ]"#;
    log.call(PROBE, "run", script);
}

/// The ID is only a part of the procedure's name, so both calls run.
pub fn has_request_ids(log: &mut Log, guests: &Guests) {
    add_probe(log, guests);
    log.call(PROBE, "run?id=1", ADD);
    log.call(PROBE, "run?id=1", ADD);
}

/// The failed step of the hook is forgotten, so no timer is due after the second activation.
pub fn resumes_activation_hooks(log: &mut Log, _: &Guests) {
    let digest = log.put_module(&small_module_2(1), SMALL);
    for _ in 0..2 {
        log.host_command(Some(Kind::ActivateModule(ActivateModule {
            name: SMALL.to_owned(),
            digest: Bytes::copy_from_slice(&digest),
            has_activation_hook: true,
            ..ActivateModule::default()
        })));
        log.fire_timer(SMALL);
    }
}

/// Under NOSPACE, a call that makes a row smaller is rejected.
pub fn allows_shrinking_calls(log: &mut Log, guests: &Guests) {
    add_probe(log, guests);
    put_row(log, 100);
    log.alarm(AlarmAction::Activate, AlarmType::Nospace);
    put_row(log, 1);
}

/// After an hour, the second call still gets the result of the first.
pub fn expires_request_ids(log: &mut Log, guests: &Guests) {
    add_probe(log, guests);
    log.call(PROBE, "run?id=1", ADD);
    log.time_ms = Some(3_600_000);
    log.call(PROBE, "run?id=1", ADD);
}

/// The put stores a key under the former mount.
pub fn guards_former_mounts(log: &mut Log, _: &Guests) {
    add_module(log, SMALL, &small_module_2(1));
    mount(log, SMALL, "/rpc/");
    mount(log, SMALL, "");
    log.put("/rpc/a", "");
}

/// The put stores a key under the former mount, ten minutes later.
pub fn keeps_former_mounts(log: &mut Log, _: &Guests) {
    add_module(log, SMALL, &small_module_2(1));
    mount(log, SMALL, "/rpc/");
    mount(log, SMALL, "");
    log.time_ms = Some(600_000);
    log.put("/rpc/a", "");
}

/// The transaction runs `a`, although the module names `b` in its place.
pub fn has_transaction_procedures(log: &mut Log, _: &Guests) {
    add_module(log, SMALL, &small_module_2(1));
    mount(log, SMALL, "/rpc/");
    commit(log, [Op::RequestPut(PutRequest { prev_kv: true, ..put("/rpc/a", "") })]);
}

/// A user who may call `run` may not call it with a path.
pub fn permissions_cover_paths(log: &mut Log, guests: &Guests) {
    add_probe(log, guests);
    enable_auth(log);
    allow_app(log);
    act_as(log, "app");
    log.call(PROBE, "run", ADD);
    log.call(PROBE, "run/path", ADD);
}

/// The call adds a row, although its entry says that the disks are full.
pub fn obeys_full_disks(log: &mut Log, guests: &Guests) {
    add_probe(log, guests);
    log.disks_are_full = true;
    put_row(log, 100);
}

/// A tenant's call stores a row that is larger than the tenant's limit.
pub fn charges_tenants(log: &mut Log, guests: &Guests) {
    add_probe(log, guests);
    enable_auth(log);
    let create = kv::request::Kind::ChangeTenant(ChangeTenantRequest {
        action: Action::Create.into(),
        name: "app".to_owned(),
        limits: Some(TenantLimits { bytes: 1_000, ..TenantLimits::default() }),
        ..ChangeTenantRequest::default()
    });
    log.command(kv::Request { kind: Some(create) }.encode_to_vec());
    allow_app(log);
    act_as(log, "app");
    put_row(log, 2_000);
}

/// A call revokes a lease that its caller could not, because it has a key that the caller may not write.
pub fn guards_leases(log: &mut Log, guests: &Guests) {
    add_probe(log, guests);
    enable_auth(log);
    allow_app(log);
    log.grant(7);
    log.put_all(&["/p/leased".to_owned()], "value", 7);
    act_as(log, "app");
    log.call(PROBE, "run", r#"[{"op":"revoke","lease":7}]"#);
}

/// The slot does not keep the first version's grants and settings, and its upload is not marked.
pub fn records_versions(log: &mut Log, _: &Guests) {
    add_module(log, SMALL, &small_module_2(1));
    add_module(log, SMALL, &small_module_2(2));
}
