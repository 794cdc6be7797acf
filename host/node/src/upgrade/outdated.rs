//! Finds the components of a state that this binary has newer versions of.
//!
//! Invariant: only a digest shows that a release has built a component. Anybody can give a component
//! the name and version of one of Instar's, so those only make `doctor` mention it.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use instar_apply::host_table::{self, MachineDigest};
use instar_config::machine_library::is_older;
use instar_library::{Shipped, instance};
use instar_runtime::{BUILT_IN, BUILT_IN_VERSION, ComponentRegistry};
use instar_storage::host_table::digest_name;
use instar_storage::{StorageError, View, component_digest};
use parking_lot::Mutex;
use proto::instar::log::ModuleSlot;
use proto::instar::v1::OutdatedComponent;
use proto::instar::v1::outdated_component::Kind;

/// The name of the built-in state machine.
const KV: &str = "kv";
/// Only Instar's own build gives the SDK's files this path.
const OWN_BUILD: &[u8] = b"/instar/sdk/src/";
/// The standard modules before this version had other bytes in each checkout.
const FIRST_REPRODUCIBLE: &str = "0.3.0";

static BUILT_IN_DIGEST: LazyLock<MachineDigest> = LazyLock::new(|| component_digest(BUILT_IN));

/// This binary's version of a component.
#[derive(Clone, Debug)]
pub struct Successor {
    pub digest: MachineDigest,
    pub component: Bytes,
}

pub struct Outdated {
    /// The description of the outdated component. Its `reason` is empty if `successor` is set.
    pub listed: OutdatedComponent,
    /// The version with which the upgrade replaces the component. `None` unless a release has built the
    /// component.
    pub successor: Option<Successor>,
}

/// Who has built a module.
#[derive(Clone)]
enum Builder {
    /// With the standard module's name.
    Release(&'static str, Successor),
    /// Instar's build of a standard module, in a checkout whose digests are unknown.
    Checkout,
    /// A user, or this release.
    Other,
}

pub struct Finder {
    machines: Arc<ComponentRegistry>,
    /// Who has built each module that was installed at the last search, by the module's digest.
    builders: Mutex<BTreeMap<MachineDigest, Builder>>,
}

impl Finder {
    pub fn new(machines: Arc<ComponentRegistry>) -> Self {
        Self { machines, builders: Mutex::default() }
    }

    /// The active state machine, if it is outdated. `doctor` judges one that is built on the library by that
    /// library's version.
    pub fn machine(&self) -> Option<Outdated> {
        let active = self.machines.active();
        let (digest, description) = (active.digest(), active.description());
        let listed = |kind: Kind, reason: &str| OutdatedComponent {
            kind: kind.into(),
            digest: Bytes::copy_from_slice(&digest),
            name: description.name.clone(),
            version: description.version.clone(),
            reason: reason.to_owned(),
            ..Default::default()
        };
        if digest != *BUILT_IN_DIGEST && instar_library::released(&digest_name(&digest)) == Some(KV)
        {
            let successor = Successor { digest: *BUILT_IN_DIGEST, component: BUILT_IN.into() };
            return Some(Outdated {
                listed: listed(Kind::BuiltInMachine, ""),
                successor: Some(successor),
            });
        }
        // The example 1.1.N has the code of the built-in 1.0.N.
        let code_version = description.version.replacen("1.1.", "1.0.", 1);
        let has_earlier_version = description.name == KV
            && active.library().is_none()
            && proto::is_built_in(&description.version, description.schema_version)
            && is_older(&code_version, BUILT_IN_VERSION);
        let reason = "it is not the built-in state machine of a release";
        has_earlier_version
            .then(|| Outdated { listed: listed(Kind::OtherMachine, reason), successor: None })
    }

    /// The outdated modules, in name order. The first search reads each module.
    pub fn modules(&self, view: &View) -> Result<Vec<(ModuleSlot, Outdated)>, StorageError> {
        let mut builders = self.builders.lock();
        let known = std::mem::take(&mut *builders);
        let mut found = Vec::new();
        for slot in instar_apply::module_slots(view)?.into_iter().filter(|slot| !slot.removing) {
            let Ok(digest) = MachineDigest::try_from(&slot.digest[..]) else { continue };
            let mut reports = host_table::readiness(view, &digest)?.into_values();
            let version = reports.find(|it| it.refusal.is_empty()).unwrap_or_default().version;
            let builder = match known.get(&digest) {
                Some(builder) => builder.clone(),
                None => builder(
                    &host_table::component(view, &digest)?.unwrap_or_default(),
                    &slot.name,
                    &version,
                ),
            };
            builders.insert(digest, builder.clone());
            let is_version_1 = self
                .machines
                .compiled_module(&digest)
                .is_some_and(|it| it.description().interface == 1);
            let mut standard_name = instar_library::find(&slot.name).map_or("", |it| it.name);
            let (kind, reason, successor) = match builder {
                Builder::Release(name, successor) => {
                    standard_name = name;
                    (Kind::StandardModule, "", Some(successor))
                }
                Builder::Checkout => {
                    (Kind::StandardModule, "its digest is not that of a known build", None)
                }
                Builder::Other if is_version_1 && slot.enabled => {
                    (Kind::Version1Module, "it is built for version 1 of the interface", None)
                }
                Builder::Other => continue,
            };
            let listed = OutdatedComponent {
                kind: kind.into(),
                digest: slot.digest.clone(),
                name: slot.name.clone(),
                version,
                reason: reason.to_owned(),
                standard_name: standard_name.to_owned(),
                is_disabled: !slot.enabled,
            };
            found.push((slot, Outdated { listed, successor }));
        }
        Ok(found)
    }
}

fn builder(component: &[u8], name: &str, version: &str) -> Builder {
    let original = instance::original(component, name);
    let code = original.unwrap_or(component);
    let released = instar_library::released(&digest_name(&component_digest(code)));
    match released.and_then(instar_library::find) {
        Some(shipped) if shipped.component == code => Builder::Other,
        Some(shipped) => Builder::Release(shipped.name, successor(shipped, original.map(|_| name))),
        None if (original.is_some() || instar_library::find(name).is_some())
            && is_older(version, FIRST_REPRODUCIBLE)
            && memchr::memmem::find(code, OWN_BUILD).is_some() =>
        {
            Builder::Checkout
        }
        None => Builder::Other,
    }
}

fn successor(shipped: &Shipped, instance_name: Option<&str>) -> Successor {
    let component: Bytes = match instance_name {
        Some(name) => instance::renamed(shipped.component, name).into(),
        None => shipped.component.into(),
    };
    Successor { digest: component_digest(&component), component }
}
