//! Checks a state machine's exports and its self-description at load time.

use std::collections::BTreeSet;

use instar_storage::{TableKind, TableSpec};
use wasmtime::component::{Component, ComponentExportIndex, InstancePre};

use super::abi;
use super::host_state::{HostState, Instance, Source};
use super::wit_version::WitVersion;
use crate::engine::validate::is_name;
use crate::limits::{HOST_TABLES_FROM, MACHINE_TABLES};
use crate::{Budget, Description, RuntimeError};

/// The indices of a state machine's exported functions.
pub(crate) struct Exports {
    pub describe: ComponentExportIndex,
    pub admit: ComponentExportIndex,
    pub apply: ComponentExportIndex,
    pub query: ComponentExportIndex,
    /// Added in version 2 of the WIT interface.
    pub figures: Option<ComponentExportIndex>,
    pub next_task: ComponentExportIndex,
    pub rebuild: ComponentExportIndex,
    pub migrate: ComponentExportIndex,
    pub check: ComponentExportIndex,
}

impl Exports {
    pub fn find(component: &Component, wit_version: WitVersion) -> Result<Self, RuntimeError> {
        let find = |name| {
            component
                .get_export_index(None, name)
                .ok_or_else(|| RuntimeError::Export { name, reason: "it is missing".to_owned() })
        };
        Ok(Exports {
            describe: find("describe")?,
            admit: find("admit")?,
            apply: find("apply")?,
            query: find("query")?,
            figures: match wit_version {
                WitVersion::V1 => None,
                WitVersion::V2 | WitVersion::V3 => Some(find("figures")?),
            },
            next_task: find("next-task")?,
            rebuild: find("rebuild")?,
            migrate: find("migrate")?,
            check: find("check")?,
        })
    }
}

/// Type-checks the exports and calls `describe`.
pub(super) fn describe(
    pre: &InstancePre<HostState>,
    exports: &Exports,
    budget: Budget,
) -> Result<Description, RuntimeError> {
    let state = HostState::new(None, Source::Nothing, budget);
    let mut instance = Instance::new(pre, state)?;
    let wrong = |name| {
        move |error: wasmtime::Error| RuntimeError::Export { name, reason: format!("{error:#}") }
    };
    type Replied<T> = (Result<T, abi::Rejection>,);
    type Stepped = (Result<abi::Progress, String>,);
    let it = &mut instance;
    it.typed::<(Vec<u8>, abi::RequestLimits), Replied<abi::Admission>>(&exports.admit)
        .map_err(wrong("admit"))?;
    if it.typed::<(abi::Entry,), ()>(&exports.apply).is_err() {
        it.typed::<(abi::Entry,), (abi::Outcome,)>(&exports.apply).map_err(wrong("apply"))?;
    }
    it.typed::<(Vec<u8>,), Replied<abi::Answered>>(&exports.query).map_err(wrong("query"))?;
    if let Some(figures) = &exports.figures {
        it.typed::<(), (Vec<abi::Figure>,)>(figures).map_err(wrong("figures"))?;
    }
    it.typed::<(), (Option<Vec<u8>>,)>(&exports.next_task).map_err(wrong("next-task"))?;
    it.typed::<(Vec<u8>,), (abi::Progress,)>(&exports.rebuild).map_err(wrong("rebuild"))?;
    it.typed::<(u32, Vec<u8>), Stepped>(&exports.migrate).map_err(wrong("migrate"))?;
    it.typed::<(Vec<u8>,), Stepped>(&exports.check).map_err(wrong("check"))?;
    let describe =
        it.typed::<(), (abi::Description,)>(&exports.describe).map_err(wrong("describe"))?;
    let (description,) = instance.call(&describe, ())?;
    description.try_into()
}

impl TryFrom<abi::Description> for Description {
    type Error = RuntimeError;

    fn try_from(description: abi::Description) -> Result<Self, RuntimeError> {
        let invalid = |reason: String| Err(RuntimeError::Description(reason));
        for (what, text) in [("name", &description.name), ("version", &description.version)] {
            if !is_name(text) {
                return invalid(format!("its {what} is {text:?}"));
            }
        }
        if description.tables.len() > MACHINE_TABLES {
            let tables = description.tables.len();
            return invalid(format!("it declares {tables} tables; {MACHINE_TABLES} are allowed"));
        }
        let mut ids = BTreeSet::new();
        let mut names = BTreeSet::new();
        for table in &description.tables {
            if !is_name(&table.name) {
                return invalid(format!("a table's name is {:?}", table.name));
            }
            if table.table >= HOST_TABLES_FROM {
                return invalid(format!(
                    "its table {} has an ID that is reserved for the host",
                    table.name
                ));
            }
            if !ids.insert(table.table) || !names.insert(&table.name) {
                return invalid(format!(
                    "it declares table {} ({}) twice",
                    table.table, table.name
                ));
            }
        }
        let tables = description.tables.iter().map(|table| TableSpec {
            id: table.table,
            name: table.name.clone(),
            kind: match table.kind {
                abi::TableKind::Durable => TableKind::Durable,
                abi::TableKind::Derived => TableKind::Derived,
            },
        });
        Ok(Description {
            tables: tables.collect(),
            name: description.name,
            version: description.version,
            schema_version: description.schema_version,
        })
    }
}
