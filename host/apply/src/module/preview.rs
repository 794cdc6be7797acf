//! Runs the modules' `react` hooks on hypothetical changes, to find the keys that modules derive
//! from them. `instarctl undo` does not restore those keys, because the modules will write them.
//!
//! Like a query, it reads a view and changes nothing. A caller learns only the names of keys that it may read.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use instar_config::Environment;
use instar_config::limits::MODULE_PREVIEW_CHANGES;
use instar_runtime::{
    CallError, ComponentRegistry, Hook, KeyValue, Moment, QueryError, TouchedKey,
};
use instar_storage::View;
use proto::instar::kv::auth_check::Right;
use proto::instar::kv::{Identity, KeyRange};
use proto::instar::v1::preview_reactions_request::Change;
use proto::instar::v1::preview_reactions_response::Module;
use proto::instar::v1::{PreviewReactionsRequest, PreviewReactionsResponse};

use super::active::ActiveModule;
use super::commands::module_slots;
use super::query::{ask, load, reader};
use super::reader::MachineReader;
use super::validation::{PREFIXES_QUERY, Prefix};
use crate::auth_state;
use crate::command::{INVALID_ARGUMENT, PERMISSION_DENIED, reject};
use crate::limits::{MODULE_EVENT_BYTES, MODULE_HOST_QUERY_FUEL};

struct Preview<'a> {
    view: &'a Arc<View>,
    registry: &'a Arc<ComponentRegistry>,
    /// The caller's identity. `None` while authentication is off.
    caller: Option<Identity>,
    moment: Moment,
    reader: MachineReader<View>,
}

/// Blocks while the modules run. `time_ms` is the replicated time.
///
/// # Errors
/// [`QueryError::Rejected`] if the request is invalid, or the caller may not read one of its keys.
pub fn preview_reactions(
    view: &Arc<View>,
    registry: &Arc<ComponentRegistry>,
    PreviewReactionsRequest { mut changes }: PreviewReactionsRequest,
    identity: Option<Identity>,
    time_ms: u64,
) -> Result<PreviewReactionsResponse, QueryError> {
    if changes.len() > MODULE_PREVIEW_CHANGES || changes.iter().any(|it| it.key.is_empty()) {
        let message =
            format!("a preview takes up to {MODULE_PREVIEW_CHANGES} changes, each with a key");
        return Err(reject(INVALID_ARGUMENT, message).into());
    }
    changes.sort_by(|a, b| a.key.cmp(&b.key));
    changes.dedup_by(|a, b| a.key == b.key);
    let applied = view.applied_state();
    let (index, revision) = (super::active::index_of(view)?, applied.revision.max(1));
    let is_authenticated = auth_state::is_enabled(view)?;
    let preview = Preview {
        view,
        registry,
        caller: if is_authenticated { Some(identity.unwrap_or_default()) } else { None },
        moment: Moment { index, time_ms: time_ms.max(applied.time_ms), revision },
        reader: reader(view, registry, revision, None),
    };
    changes.iter().try_for_each(|change| preview.check_readable(&change.key))?;
    let mut response = PreviewReactionsResponse::default();
    for slot in module_slots(&**view)?.into_iter().filter(|slot| slot.enabled) {
        response.has_modules = true;
        let is_granted =
            |it: &&Change| slot.prefixes.iter().any(|prefix| it.key.starts_with(prefix));
        let granted = Vec::from_iter(changes.iter().filter(is_granted));
        if !granted.is_empty() {
            response.modules.push(preview.of(&load(view, registry, &slot.name)?, &granted)?);
        }
    }
    Ok(response)
}

impl Preview<'_> {
    fn check_readable(&self, key: &Bytes) -> Result<(), QueryError> {
        let Some(caller) = &self.caller else { return Ok(()) };
        let key = KeyRange { key: key.clone(), range_end: Bytes::new() };
        self.reader.check_right(caller, Right::Read(key))
    }

    fn of(&self, module: &ActiveModule, changes: &[&Change]) -> Result<Module, QueryError> {
        let mut found = Module { name: module.name().to_owned(), ..Module::default() };
        // Skip version 1 modules: they have few instances, and the apply thread needs one.
        if !module.serves().react || module.is_version_1() {
            found.is_incomplete = module.serves().react;
            return Ok(found);
        }
        let mut written = BTreeSet::new();
        let mut page = Vec::new();
        let mut bytes = 0;
        for (at, change) in changes.iter().enumerate() {
            let event = self.event(change)?;
            bytes +=
                event.current.iter().chain(&event.previous).map(|it| it.value.len()).sum::<usize>();
            page.push(event);
            if bytes >= MODULE_EVENT_BYTES / 2 || at + 1 == changes.len() {
                match self.react(module, &page)? {
                    Some(keys) => written.extend(keys),
                    None => found.is_incomplete = true,
                }
                (page, bytes) = (Vec::new(), 0);
            }
        }
        for key in written {
            match self.check_readable(&key) {
                Ok(()) => found.keys.push(key),
                Err(QueryError::Rejected(it)) if it.code == PERMISSION_DENIED => {}
                Err(error) => return Err(error),
            }
        }
        found.prefixes = self.own_prefixes(module)?;
        found.prefixes.retain(|prefix| found.keys.iter().any(|key| key.starts_with(prefix)));
        Ok(found)
    }

    /// The prefixes that the module declares as its own. A journal, for example, never writes a key twice,
    /// so the keys that it would write now do not show which ones it has written before.
    fn own_prefixes(&self, module: &ActiveModule) -> Result<Vec<Bytes>, QueryError> {
        let (view, registry, fuel) = (self.view, self.registry, MODULE_HOST_QUERY_FUEL);
        let declared: Vec<Prefix> =
            ask(view, registry, &module.code, &module.prefixes, PREFIXES_QUERY, 0, fuel)?
                .unwrap_or_default();
        Ok(declared.into_iter().filter(|it| it.written).map(|it| it.prefix.into()).collect())
    }

    fn event(&self, Change { key, value, lease }: &Change) -> Result<TouchedKey, QueryError> {
        let previous = self.reader.get(key)?;
        let mod_revision = self.moment.revision + 1;
        let current = value.clone().map(|value| KeyValue {
            key: key.clone(),
            value,
            create_revision: previous.as_ref().map_or(mod_revision, |it| it.create_revision),
            mod_revision,
            version: previous.as_ref().map_or(1, |it| it.version + 1),
            lease: *lease,
        });
        Ok(TouchedKey { key: key.clone(), current, previous })
    }

    /// The keys that one run writes. `None` if the module fails.
    fn react(
        &self,
        module: &ActiveModule,
        events: &[TouchedKey],
    ) -> Result<Option<Vec<Bytes>>, QueryError> {
        let Preview { view, registry, moment, .. } = *self;
        let reader = Box::new(reader(view, registry, moment.revision, self.caller.clone()));
        let access = module.access(reader, view.clone(), rand::random(), Environment::NEWEST);
        match module.code.run_unrecorded(Hook::React(events), access, moment, module.settings.fuel)
        {
            Ok(run) if run.reply.is_ok() => Ok(Some(run.written.keys.into_keys().collect())),
            Ok(_) | Err(CallError::Fault(_)) => Ok(None),
            Err(local) => Err(local.into()),
        }
    }
}
